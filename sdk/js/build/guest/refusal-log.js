// Logs what the sandbox refuses to a package, because the package may catch the error and drop its work.
import { current, imports } from "./job.js";
import { caller } from "./stack.js";

/** @type {Set<string>} */
const loggedInBuild = new Set();
/** @type {Set<string>} */
const loggedInJob = new Set();

/**
 * Returns the reason, for the error.
 * @param {string} reason
 */
export function logRefusal(reason) {
  const who = caller();
  if (!who || who.isOwn) return reason;

  // During its import, a package probes for features that it can do without.
  const isProbe = who.isImport && !current.job;
  const logged = current.job ? loggedInJob : loggedInBuild;
  if (isProbe || logged.has(reason)) return reason;

  logged.add(reason);
  const line = `${who.place} made a call that the sandbox refused: ${reason}`;
  imports.host.log("warn", current.job ? line : `warning: ${line}`);
  return reason;
}
