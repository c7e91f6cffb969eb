// Comforts only: every page works without this script.
"use strict";

const all = (selector) => document.querySelectorAll(selector);

// The server writes times in UTC. Swedish has the order and the separators of ISO 8601.
for (const time of all("time")) {
  time.title = time.textContent;
  time.textContent = new Date(time.dateTime).toLocaleString("sv-SE");
}
for (const zone of all("[data-zone]")) zone.textContent = Intl.DateTimeFormat().resolvedOptions().timeZone;
// The browser's clock may be wrong, so times in forms count from the server's.
const clockOffset = document.documentElement.dataset.now - Date.now();
document.addEventListener("formdata", ({ formData, target }) => {
  // The server carries out a form only once, even if the browser sends it again.
  if (target.method === "post") formData.set("once", `${Date.now() + clockOffset}.${crypto.randomUUID()}`);
  if (formData.get("time")) formData.set("offset", -new Date(formData.get("time")).getTimezoneOffset());
});

for (const button of all("[data-copy]")) {
  button.hidden = false;
  button.setAttribute("aria-live", "polite");
  button.addEventListener("click", async () => {
    const label = button.firstChild;
    label.data = await navigator.clipboard.writeText(button.dataset.copy).then(() => "Copied", () => "Cannot copy");
    setTimeout(() => (label.data = "Copy"), 2000);
  });
}

// A form may take seconds, and a second click must not send it again.
document.addEventListener("submit", (event) => {
  if (event.target.ariaBusy === "true") event.preventDefault();
  else if (!event.defaultPrevented) event.target.ariaBusy = "true";
});
window.addEventListener("pageshow", () => all("form").forEach((form) => (form.ariaBusy = null)));
