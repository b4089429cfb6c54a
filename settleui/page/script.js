// Automatic refresh and row selection. Everything else works without JavaScript.
"use strict";

const main = document.querySelector("main[data-renew]");
const control = document.querySelector("label.renew");
if (control) control.hidden = false;

const wanted = () => !document.hidden && (!control || control.querySelector("input").checked);
const focusable = (element) => [...element.querySelectorAll("a, button, summary, input")];

const live = (root) => root.querySelectorAll("main [data-live]:not([data-live] *)");
const boxes = (element, filter = "") => [...element.querySelectorAll("input[name=pick]" + filter)];

// keepSelection ticks in a fresh list the rows that are ticked in the old one. A ticked row that has
// left the page stays, dimmed, so that the selection never changes unseen.
function keepSelection(old, fresh) {
  const all = old.querySelector("input[name=all]")?.checked;
  if (!fresh.querySelector("tbody") && !all && boxes(old, ":checked").length > 0) {
    fresh.replaceChildren(...old.cloneNode(true).childNodes); // the list is empty now
    fresh.querySelector("tbody").replaceChildren();
  }
  for (const box of fresh.querySelectorAll("input[name=pick], input[name=all]")) box.checked = all;
  if (all) return;
  for (const box of boxes(old, ":checked")) {
    const same = boxes(fresh).find((other) => other.value === box.value);
    if (same) {
      same.checked = true;
      continue;
    }
    const row = box.closest("tr").cloneNode(true);
    row.className = "left";
    row.title = "No longer on this page";
    const rows = fresh.querySelector("tbody");
    rows.insertBefore(row, rows.children[box.closest("tr").sectionRowIndex] ?? null);
  }
}

// effectOf describes what a control does, so that equal controls of different rows stay apart.
function effectOf(control) {
  const form = control.closest("form");
  const entry = ["scheduler", "entry"].map((name) => form?.elements[name]?.value);
  const opens = control.matches("summary") && control.parentElement.querySelector("button")?.value;
  return JSON.stringify([control.tagName, control.name, control.value, control.getAttribute("href"), form?.getAttribute("action"), entry, opens]);
}

// objectOf returns the names of the row and the sections that contain an element.
function objectOf(element) {
  const part = element.parentElement?.closest("tr, section, article");
  return part ? objectOf(part) + "/" + part.querySelector("th, td.id, h2, h3")?.firstChild?.textContent : "";
}

// successor returns what takes the focus in a fresh part of the page: the same control of the same object.
// If that is gone, it is a link of the object or the whole part, so that a key press changes nothing else.
function successor(focused, old, fresh) {
  const sameEffect = (root) => focusable(root).filter((other) => effectOf(other) === effectOf(focused));
  const object = objectOf(focused);
  const sameObject = (other) => objectOf(other) === object;
  const [before, after] = [sameEffect(old), sameEffect(fresh)];
  if (before.length === 1 && after.length === 1) return after[0];
  const links = object ? [...fresh.querySelectorAll("a")] : [];
  return after.filter(sameObject)[before.filter(sameObject).indexOf(focused)] ?? links.find(sameObject) ?? fresh;
}

// replace swaps in a fresh part of the page. It keeps the selection, the focus, the scroll position
// and any open confirmation.
function replace(old, fresh) {
  if (old.isEqualNode(fresh) || old.querySelector("details[open]")) return;
  const [focused, x, y] = [document.activeElement, scrollX, scrollY];
  keepSelection(old, fresh);
  const next = old.contains(focused) ? successor(focused, old, fresh) : null;
  if (next === fresh) fresh.tabIndex = -1;
  old.replaceWith(fresh);
  enableSelection(fresh);
  scrollTo(x, y);
  next?.focus({ preventScroll: true });
}

async function renew() {
  if (!wanted()) return;
  const here = new URL(location.href);
  here.hash = "";
  here.searchParams.delete("hop"); // each poll may try all replicas again
  const answer = await fetch(here);
  if (answer.redirected && !new URL(answer.url).searchParams.has("work")) {
    return location.replace(answer.url); // the operation has ended
  }
  if (!answer.ok) throw new Error(answer.statusText);
  const page = new DOMParser().parseFromString(await answer.text(), "text/html");
  const old = live(document);
  const fresh = live(page);
  if (old.length !== fresh.length) return location.replace(here);
  old.forEach((element, i) => replace(element, fresh[i]));
}

async function run() {
  try {
    await renew();
    document.body.classList.remove("stale");
  } catch {
    document.body.classList.add("stale"); // the process is unavailable, or requires a login
  }
  setTimeout(run, Number(main.dataset.renew));
}

if (main) setTimeout(run, Number(main.dataset.renew));

// enableSelection adds select-all, shift-click ranges and the count to a list with an action bar.
function enableSelection(root) {
  const form = root.querySelector("form[data-select]:has(.actions)");
  if (!form) return;
  const rows = boxes(form);
  const page = form.querySelector("thead input");
  const all = form.querySelector("input[name=all]");
  let last = -1;

  function update() {
    const picked = rows.filter((row) => row.checked).length;
    page.checked = picked === rows.length;
    page.indeterminate = picked > 0 && !page.checked;
    form.querySelector(".picked").textContent = all.checked ? "All selected" : `${picked} selected`;
    for (const button of form.querySelectorAll(".actions button")) button.disabled = picked === 0 && !all.checked;
  }

  function pick(some, checked) {
    for (const row of some) row.checked = checked;
    if (!checked) all.checked = false; // an unticked row must never be changed
    update();
  }

  page.hidden = false;
  page.addEventListener("change", () => pick(rows, page.checked));
  all.addEventListener("change", () => pick(rows, all.checked));
  rows.forEach((row, i) =>
    row.addEventListener("click", (event) => {
      const from = event.shiftKey && last >= 0 ? last : i;
      pick(rows.slice(Math.min(from, i), Math.max(from, i) + 1), row.checked);
      last = i;
    }),
  );
  window.onpageshow = update; // the browser restores ticks after Back
  update();
}

enableSelection(document);
