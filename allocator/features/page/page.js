// The server draws the page; this only fetches it anew, so that what is read does not jump and nothing flickers.
"use strict";
const PERIOD = 3000, PARTS = ["head", "notice", "problems", "vips", "rest"];
const part = (id, page = document) => page.getElementById(id), filter = part("filter");

function find() {
  const words = filter.value.toLowerCase().split(/\s+/).filter(Boolean);
  for (const row of document.querySelectorAll("table.vips tbody tr"))
    row.hidden = !words.every((word) => row.textContent.toLowerCase().includes(word));
  for (const group of document.querySelectorAll("#vips details")) {
    const found = group.querySelectorAll("tbody tr:not([hidden])").length;
    group.hidden = found === 0;
    if (words.length) group.open = found > 0;
  }
}

function isSelected(element) {
  const chosen = getSelection();
  return !chosen.isCollapsed && element.contains(chosen.anchorNode);
}

async function renew() {
  const began = performance.now();
  try {
    const answer = await fetch(location.href, { cache: "no-store" });
    const fresh = new DOMParser().parseFromString(await answer.text(), "text/html");
    if (!part("head", fresh)) throw new Error(answer.status);
    for (const id of PARTS) {
      const now = part(id), next = part(id, fresh);
      if (!answer.ok && id !== "notice" && !next.childNodes.length) continue;
      for (const each of now.querySelectorAll("details[id]")) {
        const same = next.querySelector("#" + CSS.escape(each.id));
        if (same) same.open = each.open;
      }
      if (now.innerHTML === next.innerHTML || isSelected(now)) continue;
      const focus = now.contains(document.activeElement) && document.activeElement.closest("details")?.id;
      now.replaceChildren(...next.childNodes);
      if (focus) part(focus)?.querySelector("summary").focus({ preventScroll: true });
    }
    part("find").hidden = part("find", fresh).hidden;
    if (filter.value) find();
  } catch {
    const text = document.createElement("p");
    text.className = "notice";
    text.setAttribute("role", "alert");
    text.textContent = "The controller does not answer. This page is out of date.";
    part("notice").replaceChildren(text);
  }
  setTimeout(renew, Math.max(PERIOD, 10 * (performance.now() - began)));
}
filter.addEventListener("input", find);
setTimeout(renew, PERIOD);
