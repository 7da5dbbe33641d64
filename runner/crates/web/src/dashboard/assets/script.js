// Comfort for the dashboard: live updates, local times, copy buttons, "select all". Every page works without it.
"use strict";

/** @type {<T extends Element>(selector: string, root?: ParentNode) => T[]} */
const all = (selector, root = document) => Array.from(root.querySelectorAll(selector));

// --- Times: the server writes UTC; this shows the zone of the viewer, with UTC as the title. ---

const two = (/** @type {number} */ n) => String(n).padStart(2, "0");
const dayOf = (/** @type {Date} */ at) => `${at.getFullYear()}-${two(at.getMonth() + 1)}-${two(at.getDate())}`;
const clockOf = (/** @type {Date} */ at) => `${two(at.getHours())}:${two(at.getMinutes())}:${two(at.getSeconds())}`;

/** @param {ParentNode} root */
function localTimes(root) {
  for (const time of /** @type {HTMLTimeElement[]} */ (all("time[datetime]:not([title])", root))) {
    const at = new Date(time.dateTime);
    if (isNaN(at.getTime())) continue;
    const utc = time.textContent || "";
    // The server writes a date only if the day matters, milliseconds only if they do.
    const withDate = /\d{4}-\d\d-\d\d/.test(utc);
    const millis = /\.\d{3}/.test(utc) ? "." + String(at.getMilliseconds()).padStart(3, "0") : "";
    const day = dayOf(at), clock = clockOf(at);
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

// --- A page that gets no update says so, in place of its headline and its title. ---

/** How long an update may be overdue. */
const PATIENCE_MS = 6000;
const SILENT = "The runner doesn’t answer, or this sign-in has ended.";
const lost = Object.assign(document.createElement("section"), { id: "lost", className: "now bad", role: "alert" });
lost.innerHTML = "<h1></h1><p></p><p>What you see below is from that time. This page keeps trying.</p>";
let heardAt = new Date(), ownTitle = "", watch = 0;
/** The runner's own error page, if that came in place of the last update. @type {Element | null} */
let refusal = null;

/** Starts to wait for an update, unless the page waits already. */
function expect() {
  watch ||= setTimeout(lose, PATIENCE_MS);
}

function stopWaiting() {
  clearTimeout(watch);
  watch = 0;
}

function lose() {
  stopWaiting();
  const since = heardAt.toDateString() === new Date().toDateString() ? clockOf(heardAt) : `${dayOf(heardAt)} ${clockOf(heardAt)}`;
  const headline = `${refusal ? "No update" : "No connection"} since ${since}`;
  const why = refusal ? Array.from(refusal.children, (part) => part.textContent).slice(0, 2).join(": ") : SILENT;
  [headline, why].forEach((text, i) => {
    if (lost.children[i].textContent !== text) lost.children[i].textContent = text;
  });
  if (!lost.isConnected) {
    ownTitle = document.title;
    document.querySelector("#main")?.before(lost);
  }
  document.title = `${headline} · Hourhand`;
  say("Not live: last updated");
  // A silent connection may be dead without an error.
  connect();
}

function heard() {
  stopWaiting();
  heardAt = new Date();
  if (lost.isConnected) document.title = ownTitle;
  lost.remove();
}

/** @type {EventSource | undefined} */
let source;
function connect() {
  source?.close();
  if (!live || paused) return;
  expect();
  source = new EventSource(live);
  source.onmessage = (message) => {
    heard();
    expect();
    say("Live:");
    receive(message.data);
  };
  source.addEventListener("signed-out", () => location.reload());
  source.onerror = () => say("Not live: last updated");
}

async function fetchAgain() {
  const began = performance.now();
  if (!paused && !document.hidden) {
    expect();
    try {
      // Each request gets all its tries at the load balancer.
      const address = new URL(location.href);
      address.searchParams.delete("hop");
      const answer = await fetch(address, { headers: { accept: "text/html" }, signal: AbortSignal.timeout(35_000) });
      if (answer.status === 401) return location.reload();
      const page = new DOMParser().parseFromString(await answer.text(), "text/html");
      const now = page.querySelector("#main"), old = document.querySelector("#main");
      refusal = answer.ok ? null : page.querySelector("#main > .plain");
      if (!answer.ok || !now || !old) {
        say("Not live: last updated");
      } else if (page.body.dataset.live) {
        // The first job is there: the overview has another way to stay live.
        return location.reload();
      } else if (!paused) {
        heard();
        say("Live:", now);
        localTimes(now);
        prepare(now);
        leftOut = false;
        update(old, now);
        prepare(old);
        if (leftOut) say("Not live where you have selected or opened something. The rest as of");
        document.title = page.title;
        for (const badge of all(".badge", page)) document.getElementById(badge.id)?.replaceWith(badge);
        if (!page.body.dataset.reload && !leftOut) return say("As of"); // the job has ended
      }
    } catch {
      refusal = null;
      say("Not live: last updated");
    }
  }
  // A page that is slow to make is loaded less often, to spare the store.
  setTimeout(fetchAgain, Math.min(Math.max(reload * 1000, 20 * (performance.now() - began)), 10000));
}

document.addEventListener("click", (event) => {
  if (!(event.target instanceof Element) || !event.target.closest("#live-pause")) return;
  paused = !paused;
  say(paused ? "Paused: last updated" : "As of");
  stopWaiting();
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

let formKey = "";

// A page that Back restores has a used key, so its next action would count as a repeat.
addEventListener("pageshow", (event) => {
  if (event.persisted) location.reload();
});

/** Shows what needs this script, and counts again. @param {ParentNode} root */
function prepare(root) {
  // The server recognises a double click by this key, so an update between the two clicks must not change it.
  for (const key of /** @type {HTMLInputElement[]} */ (all("input[name=form]", root))) key.value = formKey ||= key.value;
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

// --- Times in charts have only a weekday, hours and minutes. ---

const shortTime = new Intl.DateTimeFormat("en-GB", { weekday: "short", hour: "2-digit", minute: "2-digit" });
for (const time of /** @type {HTMLTimeElement[]} */ (all("time[data-short]"))) time.textContent = shortTime.format(new Date(time.dateTime));

localTimes(document);
prepare(document);
connect();
if (live || reload) say("As of");
if (reload) setTimeout(fetchAgain, reload * 1000);
