// Conveniences only: every page also works without this file.
"use strict";

// A login link has its secret in the fragment, which browsers do not send.
function takeFragment() {
  const input = document.querySelector("[data-fragment]");
  const secret = location.hash.length > 16 ? location.hash.slice(1) : history.state?.secret;
  if (input && secret) {
    input.value = secret;
    input.closest("label").hidden = true;
    const next = input.form.querySelector("label:not([hidden]) input");
    (next ?? input.form.querySelector("button")).focus();
    for (const link of document.querySelectorAll("a[hreflang]")) link.hash = secret;
    history.replaceState({ secret }, "", location.pathname);  // so that it survives a reload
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

// A form sends a file's bytes in Base64, so that the server can detect its encoding.
for (const input of document.querySelectorAll("[data-upload]")) {
  input.closest("label").hidden = false;
  input.addEventListener("change", async () => {
    const bytes = new Uint8Array(input.files.length ? await input.files[0].arrayBuffer() : 0);
    const text = Array.from(bytes, (each) => String.fromCharCode(each)).join("");
    input.form.elements[input.dataset.upload].value = btoa(text);
  });
}

const phone = matchMedia("(max-width: 40rem)");

// Keeps a table within its box, so that no amount is cut off. At first its headings may wrap. If
// that is not enough, each row becomes a block whose cells show their column's heading. On a phone,
// that applies to every wide table, unless it names the columns to keep.
function fit(table) {
  const overflows = () => table.parentElement.scrollWidth > table.parentElement.clientWidth;
  const isWide = table.tHead.querySelectorAll("th:not([hidden])").length > 3;
  table.classList.remove("tight", "stacks");
  table.classList.toggle("tight", overflows());
  table.classList.toggle("stacks", (phone.matches && isWide && !table.dataset.phone) || overflows());
}
addEventListener("resize", () => document.querySelectorAll("table").forEach(fit));

// Hides empty columns, and lines up decimal points.
function arrange(table) {
  const rows = [...table.tBodies[0].rows];
  const onPhone = table.dataset.phone?.split(" ").map(Number);
  for (const heading of table.tHead.rows[0].cells) {
    const cells = rows.map((row) => row.cells[heading.cellIndex]).filter(Boolean);
    const isEmpty = cells.every((cell) => !cell.textContent.trim());
    for (const cell of [heading, ...cells]) {
      cell.hidden = isEmpty;
      if (onPhone && !onPhone.includes(heading.cellIndex)) cell.classList.add("wide-only");
      cell.dataset.label = heading.textContent;
    }
    const fractions = cells.flatMap((cell) => [...cell.querySelectorAll(".number data span")]);
    const width = Math.max(0, ...fractions.map((each) => each.getBoundingClientRect().width));
    for (const each of fractions) each.style.setProperty("--fraction", `${width}px`);
  }
  fit(table);
}
document.querySelectorAll("table").forEach(arrange);
for (const details of document.querySelectorAll("details:has(table)")) {
  details.addEventListener("toggle", () => arrange(details.querySelector("table")));
}

function foldFilters() {
  for (const details of document.querySelectorAll(".filters")) details.open = !phone.matches;
}
foldFilters();
phone.addEventListener("change", foldFilters);

// A file is read into its text field, so that forms need only one encoding.
for (const field of document.querySelectorAll("textarea[data-file]")) {
  const picker = Object.assign(document.createElement("input"), { type: "file" });
  picker.accept = field.dataset.file;
  picker.ariaLabel = field.closest("label").firstChild.textContent;
  picker.addEventListener("change", async () => (field.value = await picker.files[0].text()));
  field.after(picker);
}

for (const button of document.querySelectorAll("[data-print]")) {
  button.hidden = false;
  button.addEventListener("click", () => print());
}
