// The words and units that several panels share.

/** @import { Level, Member, State } from "./types.js" */

/** In PostgreSQL's units, where 1 kB is 1024 bytes. @param {?number} count */
export function bytes(count) {
  if (count === null) return "–";
  const units = ["B", "kB", "MB", "GB", "TB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(count, 1)) / 10), units.length - 1);
  const value = count / 1024 ** power;
  return `${Number(value.toFixed(value < 10 ? 1 : 0))} ${units[power]}`;
}

/** In the largest unit that gives at least 2, as `tamadactl why` does. @param {number} seconds */
export function duration(seconds) {
  const units = Object.entries({ days: 86400, h: 3600, min: 60 });
  const [name, size] = units.find(([, size]) => seconds >= 2 * size) ?? ["s", 1];
  return `${Math.floor(seconds / size)} ${name}`;
}

/** The time of day in the browser's zone. @param {number} at */
export function time(at) {
  return new Date(at).toLocaleTimeString("en-GB");
}

/** With the zone, because logs may use another. @param {number} at */
export function dateAndTime(at) {
  // Swedish has the order of ISO 8601.
  const day = new Date(at).toLocaleDateString("sv-SE");
  return `${day} ${new Date(at).toLocaleTimeString("en-GB", { timeStyle: "long" })}`;
}

/**
 * @param {Member} member
 * @param {State} state
 */
export function role(member, state) {
  if (member.primary) return "Primary";
  if (member.leader) return state.standby_cluster ? "Standby leader" : "Leader";
  if (!member.responds) return "Unreachable";
  if (state.recovering) return state.recovering === member.name ? "Recovering" : "Replica";
  if (member.synchronous) return member.synchronous === "sync" ? "Sync standby" : "Quorum standby";
  return "Replica";
}

/**
 * @param {Member} member
 * @returns {Level}
 */
export function level(member) {
  if (!member.responds || member.why.severity === "fatal") return "critical";
  if (member.why.severity === "info") return "info";
  return member.why.severity === "ok" && !member.why.hint ? "ok" : "warning";
}

/** @param {string} text @param {number} length */
export function shortened(text, length) {
  const characters = [...text];
  return characters.length > length ? `${characters.slice(0, length - 1).join("")}…` : text;
}
