// The server draws the page; this fetches it anew, and says so whenever the page is out of date.
"use strict";
// In milliseconds. A server that is silent for PATIENCE is reported and asked again; the request goes on until TIMEOUT.
const PERIOD = 3000, PATIENCE = 6000, TIMEOUT = 30000;
const PARTS = ["head", "notice", "problems", "vips", "rest"];
const part = (id, page = document) => page.getElementById(id), filter = part("filter");
const ROWS = ":is(.vips, .moves) tbody tr, :is(.problems, .timeline, .incidents) > li";
let timer, requests = 0;

// The groups that only the search has opened, by id.
const openedBySearch = new Set();

// The reason why a VIP is on its node names other nodes, so it does not count.
const readRow = (row) => row.textContent.replace(row.querySelector(".reason")?.textContent ?? "", "").toLowerCase();

// Hides the rows that lack a word of the search field.
function applyFilter(page) {
  const words = filter.value.toLowerCase().split(/\s+/).filter(Boolean);
  const hasMatch = (element) => element.querySelector(`:is(${ROWS}):not([hidden])`) !== null;
  for (const row of page.querySelectorAll(ROWS)) row.hidden = !words.every((word) => readRow(row).includes(word));
  for (const group of page.querySelectorAll("details:has(.vips, .moves, .timeline, .incidents)")) {
    group.hidden = !hasMatch(group);
    if (words.length && !group.open) openedBySearch.add(group.id), (group.open = true);
    if (!words.length && openedBySearch.delete(group.id)) group.open = false;
  }
  part("no-match").hidden = !words.length || hasMatch(part("vips", page));
  part("hidden-problems").hidden = page.querySelector(".problems > li[hidden]") === null;
}

// Replaces only the nodes that differ, so that a selection or the focus survives wherever the text stays.
function patch(shown, fresh) {
  const before = [...shown.childNodes], after = [...fresh.childNodes];
  after.forEach((node, index) => {
    const old = before[index];
    if (!old) shown.append(node);
    else if (old.cloneNode().isEqualNode(node.cloneNode())) patch(old, node);
    else old.replaceWith(node);
  });
  for (const old of before.slice(after.length)) old.remove();
}

function show(fresh) {
  for (const each of document.querySelectorAll("details[id]")) {
    const same = part(each.id, fresh);
    if (same) same.open = each.open;
  }
  applyFilter(fresh);
  for (const id of PARTS) patch(part(id), part(id, fresh));
  document.title = fresh.title;
}

function markOutOfDate(reason) {
  const notice = Object.assign(document.createElement("p"), { className: "notice", role: "alert" });
  notice.textContent = `${reason} This page is out of date.`;
  if (part("notice").textContent !== notice.textContent) part("notice").replaceChildren(notice);
  Object.assign(document.querySelector("#head .tag"), { className: "tag bad", textContent: "out of date" });
  document.title = "out of date – Crier";
}

async function refresh() {
  const number = ++requests;
  timer = setTimeout(() => (markOutOfDate("The controller is slow to answer."), refresh()), PATIENCE);
  try {
    const response = await fetch(location.href, { cache: "no-store", signal: AbortSignal.timeout(TIMEOUT) });
    const fresh = new DOMParser().parseFromString(await response.text(), "text/html");
    if (part("head", fresh)) show(fresh);
    else markOutOfDate(`The controller answers with the status ${response.status}.`);
  } catch {
    if (number < requests) return;
    markOutOfDate("The controller does not answer.");
  }
  clearTimeout(timer);
  timer = setTimeout(refresh, PERIOD);
}

// Without HTTPS or localhost, a page may not write to the clipboard. The selection then serves Ctrl-C.
async function copyCommand({ target }) {
  if (!target.matches("button.copy")) return;
  getSelection().selectAllChildren(target.previousElementSibling);
  await navigator.clipboard?.writeText(target.previousElementSibling.textContent);
  target.textContent = navigator.clipboard ? "Copied" : "Selected"; // until the next refresh
}

filter.addEventListener("input", () => applyFilter(document));
document.addEventListener("click", copyCommand);
setTimeout(refresh, PERIOD);
