// Conveniences only: every page also works without this file.
"use strict";

// A login link has its secret in the fragment, which browsers do not send.
function takeFragment() {
  const input = document.querySelector("[data-fragment]");
  if (input && location.hash.length > 16) {
    input.value = location.hash.slice(1);
    input.closest("label").hidden = true;
    input.form.querySelector("button").focus();
    history.replaceState(null, "", location.pathname);
  }
}
takeFragment();
addEventListener("hashchange", takeFragment);

for (const button of navigator.clipboard ? document.querySelectorAll("[data-copy]") : []) {
  const label = button.textContent;
  button.hidden = false;
  button.addEventListener("click", async () => {
    await navigator.clipboard.writeText(button.previousElementSibling.textContent);
    button.textContent = button.dataset.copy;
    setTimeout(() => (button.textContent = label), 2000);
  });
}

for (const button of document.querySelectorAll("[data-confirm]")) {
  button.addEventListener("click", (event) => {
    if (!confirm(button.dataset.confirm)) event.preventDefault();
  });
}

// On a phone, each row of a table is a block whose cells show their column's heading.
for (const table of document.querySelectorAll("thead")) {
  const headings = [...table.rows[0].cells].map((cell) => cell.textContent);
  if (headings.length < 4) continue;
  table.parentElement.classList.add("stacks");
  for (const row of table.parentElement.tBodies[0].rows) {
    for (const cell of row.cells) cell.dataset.label = headings[cell.cellIndex];
  }
}
