// Comfort for the dashboard: live updates, local times, copy buttons, "select all". Every page works without it.
"use strict";

/** @type {<T extends Element>(selector: string, root?: ParentNode) => T[]} */
const all = (selector, root = document) => Array.from(root.querySelectorAll(selector));

// --- Times: the server writes UTC; this shows the zone of the viewer, with UTC as the title. ---

/** @param {ParentNode} root */
function localTimes(root) {
  for (const time of /** @type {HTMLTimeElement[]} */ (all("time[datetime]:not([title])", root))) {
    const at = new Date(time.dateTime);
    if (isNaN(at.getTime())) continue;
    const utc = time.textContent || "";
    // The server writes a date only if the day matters, milliseconds only if they do.
    const withDate = /\d{4}-\d\d-\d\d/.test(utc);
    const millis = /\.\d{3}/.test(utc) ? "." + String(at.getMilliseconds()).padStart(3, "0") : "";
    const two = (/** @type {number} */ n) => String(n).padStart(2, "0");
    const day = `${at.getFullYear()}-${two(at.getMonth() + 1)}-${two(at.getDate())}`;
    const clock = `${two(at.getHours())}:${two(at.getMinutes())}:${two(at.getSeconds())}`;
    time.textContent = (withDate ? day + " " : "") + clock + millis;
    time.title = time.dateTime.replace("T", " ").replace("Z", " UTC");
    // Where there is room, UTC stands beside it.
    if (time.hasAttribute("data-utc") && at.getTimezoneOffset() !== 0) {
      const beside = document.createElement("small");
      beside.className = "dim";
      beside.textContent = ` (${utc.startsWith(day) ? utc.slice(11) : utc})`;
      time.append(beside);
    }
  }
}

// --- New HTML from the server replaces the old, but nothing that the viewer is using. ---

/** Whether an update left out a part that was in use. */
let leftOut = false;

/** @param {Element} part */
function inUse(part) {
  const selection = getSelection(), focused = document.activeElement;
  return part.matches(":active")
    || (part.contains(focused) && focused !== null && focused.matches("input, textarea, select"))
    || part.querySelector("input:checked, :popover-open") !== null
    || (selection !== null && !selection.isCollapsed && selection.containsNode(part, true));
}

/** Replaces a part. A focused button or link keeps the focus if the new part has it too. @param {Element} old @param {Element} now */
function replace(old, now) {
  const focused = document.activeElement;
  const same = focused && old.contains(focused) && all(focused.tagName, now).find((part) => part.isEqualNode(focused));
  old.replaceWith(now);
  if (same instanceof HTMLElement) same.focus({ preventScroll: true });
}

/**
 * Changes as little as it can: parts with the same shape stay, and only their contents are compared.
 * @param {Element} old @param {Element} now
 */
function update(old, now) {
  if (old instanceof HTMLDetailsElement && now instanceof HTMLDetailsElement) now.open = old.open;
  if (old.isEqualNode(now)) return;
  // A form stays whole: it says which state of the job its viewer has seen.
  if (old instanceof HTMLFormElement && inUse(old)) {
    leftOut = true;
    return;
  }
  const before = Array.from(old.children), after = Array.from(now.children);
  const words = (/** @type {Element} */ part) => Array.from(part.childNodes, (node) => (node instanceof Text ? node.data.trim() : "<>")).join("");
  const sameShape = old.cloneNode(false).isEqualNode(now.cloneNode(false))
    && before.length === after.length
    && before.every((part, i) => part.tagName === after[i].tagName && part.id === after[i].id);
  if (sameShape && before.length > 0 && words(old) === words(now)) {
    before.forEach((part, i) => update(part, after[i]));
  } else if (inUse(old)) {
    leftOut = true;
  } else {
    const end = old.scrollHeight - old.scrollTop - old.clientHeight < 4;
    const top = old.scrollTop;
    replace(old, now);
    now.scrollTop = end ? now.scrollHeight : top;
  }
}

/** @param {string} html one or more elements with ids */
function receive(html) {
  const template = document.createElement("template");
  template.innerHTML = html;
  localTimes(template.content);
  prepare(template.content);
  for (const now of Array.from(template.content.children)) {
    const old = document.getElementById(now.id);
    if (old) update(old, now);
  }
  prepare(document);
}

const live = document.body.dataset.live;
const reload = Number(document.body.dataset.reload);
let paused = false;

/** Says whether the page is live, and shows the button that pauses it. @param {string} text @param {ParentNode} root */
function say(text, root = document) {
  const word = root.querySelector("#live-word");
  if (word && word.textContent !== text) word.textContent = text;
  const button = /** @type {HTMLButtonElement | null} */ (root.querySelector("#live-pause"));
  if (!button) return;
  button.hidden = false;
  button.textContent = paused ? "Resume updates" : "Pause updates";
}

/** @type {EventSource | undefined} */
let source;
function connect() {
  if (!live || paused) return;
  source = new EventSource(live);
  source.onmessage = (message) => {
    if (paused) return;
    say("Live:");
    receive(message.data);
  };
  source.onerror = () => {
    say("Not live: last updated");
    // The browser tries again by itself, unless the server answered with an error.
    if (source && source.readyState === EventSource.CLOSED) setTimeout(connect, 5000);
  };
}

async function fetchAgain() {
  if (!paused && !document.hidden) {
    try {
      const answer = await fetch(location.href, { headers: { accept: "text/html" } });
      if (!answer.ok) throw new Error(answer.statusText);
      const page = new DOMParser().parseFromString(await answer.text(), "text/html");
      // The first job is there: the overview has another way to stay live.
      if (page.body.dataset.live) return location.reload();
      const now = page.querySelector("main"), old = document.querySelector("main");
      if (now && old) {
        say("Live:", now);
        localTimes(now);
        prepare(now);
        leftOut = false;
        update(old, now);
        prepare(old);
      }
      document.title = page.title;
      if (!page.body.dataset.reload && !leftOut) return; // the job has ended
    } catch {
      say("Not live: last updated");
    }
  }
  setTimeout(fetchAgain, reload * 1000);
}

document.addEventListener("click", (event) => {
  if (!(event.target instanceof Element) || !event.target.closest("#live-pause")) return;
  paused = !paused;
  say(paused ? "Paused: last updated" : "Live:");
  source?.close();
  connect();
});

// --- Copy buttons. Plain HTTP has no navigator.clipboard, so a hidden field is the second way. ---

/** @param {string} text */
async function copy(text) {
  if (navigator.clipboard) return navigator.clipboard.writeText(text);
  const onCopy = (/** @type {ClipboardEvent} */ event) => {
    event.preventDefault();
    event.clipboardData?.setData("text/plain", text);
  };
  document.addEventListener("copy", onCopy);
  const done = document.execCommand("copy");
  document.removeEventListener("copy", onCopy);
  if (!done) throw new Error("the browser refused");
}

document.addEventListener("click", async (event) => {
  const button = event.target instanceof Element && event.target.closest("[data-copy]");
  if (!(button instanceof HTMLElement)) return;
  const from = document.querySelector(button.dataset.copy || "");
  const label = button.textContent;
  try {
    await copy(from?.textContent || "");
    button.textContent = "Copied";
  } catch {
    button.textContent = "Not copied";
  }
  setTimeout(() => (button.textContent = label), 1500);
});

// --- "Select all", and the number of selected rows. ---

/** Shows what needs this script, and counts again. @param {ParentNode} root */
function prepare(root) {
  for (const part of /** @type {HTMLElement[]} */ (all("[data-copy][hidden], [data-all][hidden]", root))) part.hidden = false;
  for (const form of /** @type {HTMLFormElement[]} */ (all("form[data-pick]", root))) {
    const boxes = /** @type {HTMLInputElement[]} */ (all("tbody input[type=checkbox]", form));
    const picked = boxes.filter((box) => box.checked).length;
    for (const every of /** @type {HTMLInputElement[]} */ (all("[data-all]", form))) {
      every.checked = picked > 0 && picked === boxes.length;
      every.indeterminate = picked > 0 && picked < boxes.length;
    }
    for (const number of all("[data-picked]", form)) number.textContent = picked === 0 ? "Select jobs to change them" : `${picked} selected`;
    for (const button of /** @type {HTMLButtonElement[]} */ (all(".actions > button", form))) button.disabled = picked === 0;
  }
}

document.addEventListener("change", (event) => {
  const box = event.target;
  if (!(box instanceof HTMLInputElement) || !box.form) return;
  if (box.matches("[data-all]")) {
    for (const other of /** @type {HTMLInputElement[]} */ (all("tbody input[type=checkbox]", box.form))) other.checked = box.checked;
  }
  prepare(document);
});

// --- "/" goes to the search field. Enter on a check box must not press the first button of its form. ---

document.addEventListener("keydown", (event) => {
  if (event.key === "Enter" && event.target instanceof HTMLInputElement && event.target.type === "checkbox") event.preventDefault();
  const typing = event.target instanceof Element && event.target.closest("input, textarea, select");
  if (event.key !== "/" || typing || event.ctrlKey || event.metaKey || event.altKey) return;
  event.preventDefault();
  /** @type {HTMLInputElement | null} */ (document.querySelector("#search"))?.focus();
});

localTimes(document);
prepare(document);
connect();
if (live || reload) say("As of");
if (reload) setTimeout(fetchAgain, reload * 1000);
