// Automatic refresh and row selection. Everything else works without JavaScript.
"use strict";

const main = document.querySelector("main[data-renew]");
const control = document.querySelector("label.renew");
if (control) control.hidden = false;

const wanted = () => !document.hidden && (!control || control.querySelector("input").checked);
const focusable = (element) => [...element.querySelectorAll("a, button, summary, input")];

// replace swaps in a fresh part of the page, and keeps the focus and any open confirmation.
function replace(old, fresh) {
  if (old.isEqualNode(fresh) || old.querySelector("details[open]")) return;
  const at = focusable(old).indexOf(document.activeElement);
  old.replaceWith(fresh);
  if (at >= 0) focusable(fresh)[at]?.focus({ preventScroll: true });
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
  const old = main.querySelectorAll("[data-live]");
  const fresh = page.querySelectorAll("main [data-live]");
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
function enableSelection(form) {
  const rows = [...form.querySelectorAll("input[name=pick]")];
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
  window.addEventListener("pageshow", update); // the browser restores ticks after Back
  update();
}

const list = document.querySelector("form[data-select]:has(.actions)");
if (list) enableSelection(list);
