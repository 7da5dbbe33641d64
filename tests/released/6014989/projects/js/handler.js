// Runs jobs of the kind `greet`.
import { handle, logger, Permanent } from "./hourhand.js";

export const handler = handle((order, job) => {
  if (!order?.name) throw new Permanent("the name is empty");
  logger.info(`attempt ${job.attempt} of ${job.maxAttempts}`);
  return { text: `hello, ${order.name}` };
});
