// Polls the member that served the page, and updates the panels. The page makes no other request.

import { byId, render } from "./dom.js";
import { time } from "./format.js";
import { lagCharts, record } from "./lag.js";
import * as panels from "./panels.js";
import { topology } from "./topology.js";

/** @import { State } from "./types.js" */

// In milliseconds.
const INTERVAL = 1000;
const INTERVAL_WHILE_COLLECTING = 250;
const REQUEST_TIMEOUT = 4000;
/** A collection takes up to 6 s if the DCS and the members are silent. */
const MAX_AGE = 10_000;

/** @type {?State} */
let state = null;
/** When `state` last changed, or when polling began. */
let freshAt = performance.now();
/** Set after a refusal of the password, because each further request would open the browser's prompt again. */
let isRefused = false;

/** The latest state; `null` while the member collects the first. Throws a sentence for the operator. */
async function request() {
  // A relative URL would inherit a user name and password from the page's, which `fetch` refuses.
  const url = new URL("state", location.origin + location.pathname);
  const response = await fetch(url, { signal: AbortSignal.timeout(REQUEST_TIMEOUT) }).catch(() => {
    throw new Error("Its REST API does not respond.");
  });
  if (response.status === 202) return null;
  isRefused = response.status === 401;
  if (isRefused) throw new Error("The password was refused; reload the page to enter it again.");
  if (!response.ok) throw new Error(`Its REST API responds with status ${response.status}.`);
  const body = await response.json();
  if (body.error) throw new Error(`It cannot inspect the cluster: ${body.error}.`);
  return /** @type {State} */ (body);
}

/** Makes one request, and returns the time until the next. */
async function poll() {
  try {
    const latest = await request();
    if (latest && latest.collected_at !== state?.collected_at) {
      [state, freshAt] = [latest, performance.now()];
      record(state, Date.now());
      draw();
    }
    if (performance.now() - freshAt > MAX_AGE) throw new Error("It has not finished collecting a new state.");
    if (latest) showConnection(null);
    return latest ? INTERVAL : INTERVAL_WHILE_COLLECTING;
  } catch (error) {
    showConnection(error instanceof Error ? error.message : String(error));
    return INTERVAL;
  }
}

function draw() {
  if (!state) return;
  byId("overview").hidden = false;
  render("scope", state.scope);
  render("modes", panels.modes(state));
  render("verdict", panels.verdict(state));
  render("announcement", state.verdict.headline);
  render("topology", topology(state, byId("topology").clientWidth));
  render("dcs", panels.dcsNodes(state));
  render("clients", panels.rows(state.clients));
  render("backups", panels.rows(state.backups));
  render("events", panels.events(state));
  render("lag", lagCharts(state, byId("lag").clientWidth));
  render("members", panels.members(state));
  render("doctor", panels.doctor(state));
  render("history", panels.history(state));
  render("actions", panels.actions(state.actions));
}

/** @param {?string} problem Why the state is not current. */
function showConnection(problem) {
  byId("waiting").hidden = true;
  byId("overview").classList.toggle("outdated", problem !== null);
  byId("freshness").className = problem ? "critical" : "ok";
  render("connection", problem && panels.connectionLost(problem, state));
  render("freshness", state && `${time(state.collected_at)} from ${state.served_by} · Tamada ${state.version}`);
  document.title = `${state?.scope ?? "Tamada"}: ${problem ? "no current state" : state?.verdict.headline}`;
}

/** A hidden tab makes no requests, so that the member can stop collecting. */
async function visible() {
  if (!document.hidden) return;
  document.title = state?.scope ?? "Tamada";
  byId("overview").classList.add("outdated");
  await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
  freshAt = performance.now();
}

/** Browsers offer the clipboard API only with HTTPS or on localhost. Elsewhere the selection is copied. */
async function copyCommand(/** @type {MouseEvent} */ { target }) {
  const code = target instanceof Element && target.matches(".copy") && target.previousElementSibling;
  if (!code) return;
  getSelection()?.selectAllChildren(code);
  try {
    await navigator.clipboard.writeText(code.textContent ?? "");
  } catch {
    if (!document.execCommand("copy")) return;
  }
  // The next update restores the label.
  target.textContent = "Copied";
}

/** The theme follows the system until the button is used. */
function setUpTheme() {
  const system = matchMedia("(prefers-color-scheme: dark)");
  /** @type {?string} */
  let chosen = null;
  const apply = () => {
    const theme = chosen ?? (system.matches ? "dark" : "light");
    document.documentElement.dataset.theme = theme;
    byId("theme").textContent = theme === "dark" ? "Light" : "Dark";
  };
  try {
    chosen = localStorage.getItem("theme");
  } catch {
    // Storage is blocked, so a choice lasts only until the page is closed.
  }
  apply();
  system.addEventListener("change", apply);
  byId("theme").addEventListener("click", () => {
    chosen = document.documentElement.dataset.theme === "dark" ? "light" : "dark";
    apply();
    localStorage.setItem("theme", chosen);
  });
}

setUpTheme();
addEventListener("resize", draw);
document.addEventListener("click", copyCommand);
while (!isRefused) {
  const delay = await poll();
  await new Promise((resolve) => setTimeout(resolve, delay));
  await visible();
}
