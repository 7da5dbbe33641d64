// The errors of the client.

export class RequestError extends Error {
  name = "RequestError";
  /**
   * @param {string} why
   * @param {{ids: string[], status?: number | undefined, maybeDone: boolean, cause?: unknown}} details
   */
  constructor(why, { ids, status, maybeDone, ...options }) {
    const jobs = ids.length === 1 ? `job ${ids[0]}` : `job ${ids[0]} and ${ids.length - 1} more`;
    super(`${jobs}: ${why} (${maybeDone ? "the change may have been made" : "the call changed nothing"})`, options);
    this.ids = ids;
    this.status = status;
    this.maybeDone = maybeDone;
  }
}

export class JobFailed extends Error {
  name = "JobFailed";
  /**
   * @param {string} id
   * @param {"dead" | "cancelled"} state
   * @param {{reason: string, message: string} | null} [error]
   */
  constructor(id, state, error) {
    super(`job ${id} is ${state}${error ? `: ${error.reason}: ${error.message}` : ""}`);
    this.id = id;
    this.state = state;
    this.reason = error?.reason;
  }
}

export class ResultTimeout extends Error {
  name = "ResultTimeout";
  /**
   * @param {string} id
   * @param {string} [state]
   */
  constructor(id, state) {
    const seen = state ? `it is ${state}` : "there is no such job, or its outbox row is not sent yet";
    super(`job ${id} has not ended in time: ${seen}`);
    this.id = id;
    this.state = state;
  }
}
