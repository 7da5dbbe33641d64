// The test installs this file as a package.
export const load = () => import("node:fs");

/** @param {Response} response */
export const whole = (response) => response.arrayBuffer();
/** @param {Response} response */
export const pieces = (response) => response.body;

export async function swallowRefusals() {
  await load().catch(() => {});
  await crypto.subtle.importKey("raw", new Uint8Array(16), "AES-GCM", false, ["encrypt"]).catch(() => {});
  try {
    new Intl.Locale("en-US").maximize();
  } catch {}
}
