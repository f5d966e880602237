// Live refresh, local time, previews and confirmations. Pages work without this script, but do not update, and show UTC.
"use strict";

const REFRESH_MILLISECONDS = 3000;
// Longer than the server takes to give up on a page.
const TIMEOUT_MILLISECONDS = 30000;
const PREVIEW_DELAY_MILLISECONDS = 250;
const ZONE_NAMES = new Intl.DateTimeFormat(undefined, { timeZoneName: "short" });

function request(url, options) {
  const headers = { "x-holdfast-refresh": "1" };
  return fetch(url, { ...options, headers, signal: AbortSignal.timeout(TIMEOUT_MILLISECONDS) });
}

// Formats a time like the server, such as `2027-01-05 11:41:07 CET`, but in the browser's time zone.
function localTime(date) {
  const shifted = new Date(date - date.getTimezoneOffset() * 60000).toISOString();
  const zone = ZONE_NAMES.formatToParts(date).find((part) => part.type === "timeZoneName").value;
  return `${shifted.replace("T", " ").slice(0, -5)} ${zone}`;
}

// Converts the times of a page, and gives each cell its column's heading, which a phone shows beside it.
function adapt(page) {
  for (const time of page.querySelectorAll("time[data-seconds]")) {
    const date = new Date(time.dataset.seconds * 1000);
    // A file's time can lie outside the calendar.
    if (Math.abs(date.getFullYear()) < 9999) time[time.title ? "title" : "textContent"] = localTime(date);
  }
  for (const cell of page.querySelectorAll(".table tbody td")) {
    cell.dataset.label = cell.closest("table").tHead?.rows[0].cells[cell.cellIndex]?.textContent ?? "";
  }
  return page;
}

async function parse(response) {
  return adapt(new DOMParser().parseFromString(await response.text(), "text/html"));
}

// Replaces each [data-live] element with its current version, or the whole content if the page is now a different one,
// such as an error.
async function refresh(regions) {
  const response = await request(location.href);
  const hasRecovered = response.ok && document.getElementById("error");
  if (response.status === 401 || hasRecovered) return location.reload();
  const page = await parse(response);
  if (!regions.every((region) => page.getElementById(region.id))) {
    return document.querySelector("main").replaceChildren(...page.querySelector("main").childNodes);
  }
  for (const region of regions) {
    const current = page.getElementById(region.id);
    // What the user has unfolded stays so.
    for (const { id } of region.querySelectorAll("details[open][id]")) page.getElementById(id)?.setAttribute("open", "");
    if (!current.isEqualNode(region)) region.replaceWith(current);
  }
}

async function keepRefreshing() {
  const regions = [...document.querySelectorAll("[data-live]")];
  if (regions.length > 0 && !document.hidden) {
    // Old figures must not pass for current ones.
    const isStale = await refresh(regions).then(() => false, () => true);
    document.body.classList.toggle("stale", isStale);
    document.getElementById("stale").hidden = !isStale;
  }
  setTimeout(keepRefreshing, REFRESH_MILLISECONDS);
}

// Shows the response of `load` in the data-target element of `source`, now and whenever `source` is edited.
function follow(source, load) {
  let timer;
  let latest = 0;
  async function show() {
    const number = ++latest;
    const page = await load().then(parse, () => null);
    if (number !== latest) return;
    const nodes = page ? (page.querySelector(".error") ?? page.body).childNodes : ["The node does not respond."];
    document.getElementById(source.dataset.target).replaceChildren(...nodes);
  }
  source.addEventListener("input", () => {
    clearTimeout(timer);
    timer = setTimeout(show, PREVIEW_DELAY_MILLISECONDS);
  });
  show();
}

// Posts a form to its data-preview URL as it is edited.
function watch(form) {
  follow(form, () => request(form.dataset.preview, { method: "POST", body: new URLSearchParams(new FormData(form)) }));
}

// Offers the directories below the path in a control, as buttons that enter their own path.
function pick(input) {
  follow(input, () => request(`${input.dataset.picker}?path=${encodeURIComponent(input.value)}`));
  document.getElementById(input.dataset.target).addEventListener("click", (event) => {
    const choice = event.target.closest("button");
    if (!choice) return;
    input.value = choice.value;
    input.dispatchEvent(new Event("input"));
  });
}

// Shows the menu of a text control's usual values, and the control itself only for any other.
function offerPresets(box) {
  const [menu, input] = box.children;
  const isPreset = [...menu.options].some((option) => option.value === input.value);
  menu.value = isPreset ? input.value : "other";
  [menu.hidden, input.hidden] = [false, menu.value !== "other"];
  menu.addEventListener("input", () => {
    input.hidden = menu.value !== "other";
    if (input.hidden) input.value = menu.value;
    else input.focus();
  });
}

document.addEventListener("submit", (event) => {
  const question = event.target.dataset.confirm;
  if (question && !confirm(question)) event.preventDefault();
});
document.addEventListener("click", ({ target }) => {
  if (!target.dataset.copy) return;
  const source = document.getElementById(target.dataset.copy);
  getSelection().selectAllChildren(source);
  navigator.clipboard?.writeText(source.textContent).then(() => (target.textContent = "Copied"), () => {});
});
// The server draws charts and proposes schedules in this zone.
document.cookie = `holdfast_zone=${ZONE_NAMES.resolvedOptions().timeZone}; Path=/; Max-Age=31536000; SameSite=Lax`;
adapt(document);
document.querySelectorAll("form[data-preview]").forEach(watch);
document.querySelectorAll("input[data-picker]").forEach(pick);
document.querySelectorAll(".presets").forEach(offerPresets);
setTimeout(keepRefreshing, REFRESH_MILLISECONDS);
