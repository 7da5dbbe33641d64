// The build compiles parts of a payload's schema. It calls none of the project's code, and changes no result.
import { handler } from "hourhand";
import { z } from "zod";

const calls: string[] = [];
function noted<T>(name: string, value: T): T {
  calls.push(name);
  return value;
}

const Item = z.object({ sku: z.string().regex(/^[a-z]+$/g), count: z.int().positive().optional() });
const Order = z.object({
  items: z.array(Item),
  // Compiled, the first would throw and the second would take hours.
  note: z.any().optional().check(z.maxLength(9)),
  text: z.prefault(z.string().endsWith("."), `${"a".repeat(500_000)}\n.`),
  own: z.object({
    refined: z.any().refine(() => noted("refine", true)),
    filled: z.number().default(() => noted("default", 1)),
  }),
  late: z.object({ lazy: z.lazy(() => noted("lazy", z.null())) }),
  next: z.object({
    get got() {
      return noted("getter", z.null());
    },
  }),
});

handler("schema", { payload: Order }, (order) => order.items);
handler("schema_calls", () => calls);
