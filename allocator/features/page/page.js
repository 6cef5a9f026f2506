// The server draws the page; this fetches it anew, and says so whenever the page is out of date.
"use strict";
// In milliseconds. A server that is silent for PATIENCE is reported and asked again; the request goes on until TIMEOUT.
const PERIOD = 3000, PATIENCE = 6000, TIMEOUT = 30000;
const PARTS = ["head", "notice", "problems", "vips", "rest", "lists"];
const part = (id, page = document) => page.getElementById(id), filter = part("filter");
const ROWS = ":is(tbody tr, :is(.problems, .timeline, .incidents) > li)";
const MAX_MARKED = 3;
let timer, requests = 0;

// The groups that only the search has opened, by id.
const openedBySearch = new Set();

// The reason why a VIP is on its node names other nodes, so it does not count. A Service's addresses do.
function readText(element) {
  const text = element.textContent.replace(element.querySelector(".reason")?.textContent ?? "", "");
  const aliases = [element, ...element.querySelectorAll("[data-alias]")].map((each) => each.dataset.alias ?? "");
  return [text, ...aliases].join(" ").toLowerCase();
}

// Copies each long list of names to where it is open. See name_lists.py.
function fillLists(page) {
  for (const place of page.querySelectorAll("details[open] > [data-list]:empty")) {
    place.append(...part(place.dataset.list, page).cloneNode(true).childNodes);
  }
}

// Shows beside each long list which of its names match. Returns the text of these names, by the list's id.
function markLists(page, words) {
  const texts = new Map(), marks = new Map();
  for (const list of part("lists", page).children) {
    const names = words.length ? [...list.children].filter((name) => words.some((word) => readText(name).includes(word))) : [];
    const shown = names.slice(0, MAX_MARKED).map((name) => name.textContent);
    texts.set(list.id, names.map(readText).join(" "));
    marks.set(list.id, shown.join(", ") + (names.length > MAX_MARKED ? ", …" : ""));
  }
  for (const place of page.querySelectorAll("[data-list]")) {
    place.parentElement.querySelector("mark").textContent = marks.get(place.dataset.list);
  }
  return texts;
}

// Hides the rows that lack a word of the search field, and whatever is left without a row.
function applyFilter(page) {
  const words = filter.value.toLowerCase().split(/\s+/).filter(Boolean), inLists = markLists(page, words);
  const isMatch = (row) => {
    const listed = [...row.querySelectorAll("[data-list]")].map((place) => inLists.get(place.dataset.list));
    const text = [readText(row), ...listed].join(" ");
    return words.every((word) => text.includes(word));
  };
  for (const row of page.querySelectorAll(ROWS)) {
    row.hidden = words.length > 0 && !row.matches(".any, :has(.any)") && !isMatch(row);
  }
  // The row of a node or of the network stays with its incidents.
  for (const label of page.querySelectorAll(".timeline > li[hidden]:not(.service) a")) {
    if (!part(label.getAttribute("href").slice(1), page)?.closest("li[hidden]")) label.closest("li").hidden = false;
  }
  const hasMatch = (element) => element.querySelector(`${ROWS}:not([hidden])`) !== null;
  for (const box of page.querySelectorAll(`:is(section, details, table, .two):has(${ROWS})`)) {
    box.hidden = !hasMatch(box);
    if (!box.matches("details")) continue;
    box.classList.toggle("searched", words.length > 0);
    if (words.length && !box.open) openedBySearch.add(box.id), (box.open = true);
    if (!words.length && openedBySearch.delete(box.id)) box.open = false;
  }
  part("no-match").hidden = !words.length || hasMatch(part("vips", page));
  part("no-incident").hidden = !words.length || page.querySelector(".incidents > li:not([hidden])") !== null;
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
  fillLists(fresh);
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
document.addEventListener("toggle", () => fillLists(document), { capture: true });
setTimeout(refresh, PERIOD);
