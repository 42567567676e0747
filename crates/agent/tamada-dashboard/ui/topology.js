// Draws the cluster as a tree: the DCS, the leader that holds its lock, and the members that receive WAL.

import { svg } from "./dom.js";
import { bytes, level, role, shortened } from "./format.js";

/** @import { Level, Member, State } from "./types.js" */

/**
 * @typedef {object} Box
 * @property {string} title
 * @property {string[]} lines
 * @property {Level} level
 * @property {string} kind A CSS class.
 * @property {{kind: string, label: string}} edge The line from its parent.
 * @property {Box[]} children
 */

/** @typedef {{box: Box, x: number, y: number, parent: ?Placed}} Placed */

const HEIGHT = 76;
const MIN_WIDTH = 156;
const MAX_WIDTH = 240;
/** Between columns, where it holds an edge's label. */
const GAP = 84;
/** Of each level, where the columns do not fit. */
const INDENT = 28;

/**
 * @param {State} state
 * @param {number} width
 */
export function topology(state, width) {
  const root = dcsBox(state, leaderBox(state));
  const levels = depth(root);
  const column = Math.min((width - 2 - (levels - 1) * GAP) / levels, MAX_WIDTH);
  const isWide = column >= MIN_WIDTH;
  const boxWidth = isWide ? column : Math.max(width - 2 - (levels - 1) * INDENT, MIN_WIDTH);
  const placed = isWide ? inColumns(root, (width - 2 - column) / (levels - 1)) : indented(root);
  const size = {
    width: Math.ceil(Math.max(...placed.map(({ x }) => x)) + boxWidth + 1),
    height: Math.max(...placed.map(({ y }) => y)) + HEIGHT + 1,
  };
  return svg(
    "svg",
    { ...size, role: "img", "aria-label": "The replication tree. The list of members has the same facts." },
    placed.map((node) => node.parent && drawEdge(node.parent, node, boxWidth, isWide)),
    placed.map((node) => drawBox(node, boxWidth)),
  );
}

/**
 * @param {State} state
 * @param {Box} leader
 * @returns {Box}
 */
function dcsBox({ dcs }, leader) {
  const healthy = dcs.nodes.filter((node) => !node.problem).length;
  const nodes = dcs.nodes.length ? `${healthy} of ${dcs.nodes.length} healthy` : "";
  return {
    title: "DCS",
    lines: [dcs.name === "raft" ? "Embedded store" : dcs.name, dcs.error ? "unreachable" : nodes || "reachable"],
    level: dcs.error ? "critical" : healthy < dcs.nodes.length ? "warning" : "ok",
    kind: "dcs",
    edge: { kind: "", label: "" },
    children: [leader],
  };
}

/**
 * The leader with all members below it. Without a leader, a primary or an empty box takes its place.
 * @param {State} state
 * @returns {Box}
 */
function leaderBox(state) {
  const top = state.members.find((member) => member.leader) ?? state.members.find((member) => member.primary);
  const unplaced = new Set(state.members);
  /** @type {(member: Member) => Box} */
  const subtree = (member) => {
    unplaced.delete(member);
    // The WAL sender for a dead host lasts until `wal_sender_timeout`.
    const followers = [...unplaced].filter(
      ({ upstream, why }) => upstream === member.name && why.code !== "member-absent",
    );
    return { ...memberBox(member, state), children: followers.map(subtree) };
  };
  /** @type {Box} */
  const box = top ? subtree(top) : vacancy(state);
  // The members that get no WAL from the leader: first the tops of their own trees, then those in a cycle.
  for (const member of [...unplaced].sort((a, b) => Number(a.upstream !== null) - Number(b.upstream !== null))) {
    if (unplaced.has(member)) box.children.push({ ...subtree(member), edge: { kind: "broken", label: "" } });
  }
  box.edge = top?.leader
    ? { kind: "lock", label: "lock" }
    : { kind: "broken", label: state.dcs.error ? "" : "no lock" };
  return box;
}

/**
 * @param {State} state
 * @returns {Box}
 */
function vacancy(state) {
  const title = state.dcs.error ? "Leader unknown" : (state.leader ?? "No leader");
  const edge = { kind: "broken", label: "" };
  if (state.recovering && !state.dcs.error) {
    return { title, lines: ["Until the recovery ends"], level: "warning", kind: "vacant", edge, children: [] };
  }
  return { title, lines: ["No primary responds"], level: "critical", kind: "vacant", edge, children: [] };
}

/**
 * @param {Member} member
 * @param {State} state
 * @returns {Box}
 */
function memberBox(member, state) {
  const timeline = member.timeline === null ? "" : ` · TL ${member.timeline}`;
  const lag = member.replay_lag === null ? "" : ` · ${bytes(member.replay_lag)}`;
  const activity = level(member) === "ok" ? `${member.why.state}${lag}` : member.why.code;
  return {
    title: member.site ? `${member.name} · ${member.site}` : member.name,
    lines: [role(member, state) + timeline, activity],
    level: level(member),
    kind: member.primary || member.leader ? "leader" : "replica",
    edge: { kind: member.synchronous ? "synchronous" : "streaming", label: member.synchronous ?? "async" },
    children: [],
  };
}

/** @type {(box: Box) => number} */
const depth = (box) => 1 + Math.max(0, ...box.children.map(depth));

/**
 * Each leaf has a row, and a parent is centred on its children.
 * @param {Box} root
 * @param {number} step From one column to the next.
 */
function inColumns(root, step) {
  /** @type {Placed[]} */
  const placed = [];
  let rows = 0;
  /** @type {(box: Box, parent: ?Placed) => number} */
  const place = (box, parent) => {
    const node = { box, parent, x: parent ? parent.x + step : 1, y: 0 };
    placed.push(node);
    const ys = box.children.map((child) => place(child, node));
    node.y = ys.length ? (ys[0] + ys[ys.length - 1]) / 2 : 1 + rows++ * (HEIGHT + 22);
    return node.y;
  };
  place(root, null);
  return placed;
}

/** Each box has a row, as in a tree of directories. @param {Box} root */
function indented(root) {
  /** @type {Placed[]} */
  const placed = [];
  /** @type {(box: Box, parent: ?Placed) => void} */
  const place = (box, parent) => {
    const node = { box, parent, x: parent ? parent.x + INDENT : 1, y: 1 + placed.length * (HEIGHT + 12) };
    placed.push(node);
    box.children.forEach((child) => place(child, node));
  };
  place(root, null);
  return placed;
}

/**
 * @param {Placed} from
 * @param {Placed} to
 * @param {number} width Of a box.
 * @param {boolean} isWide
 */
function drawEdge(from, to, width, isWide) {
  const [startY, endY, { kind, label }] = [from.y + HEIGHT / 2, to.y + HEIGHT / 2, to.box.edge];
  const bend = from.x + width + 20;
  const path = isWide ? `M${from.x + width} ${startY}H${bend}` : `M${from.x + 10} ${from.y + HEIGHT}`;
  const middle = ((startY === endY ? from.x + width : bend) + to.x) / 2 - 3;
  return svg(
    "g",
    { class: `edge ${kind}` },
    svg("path", { d: `${path}V${endY}H${to.x - 6}` }),
    kind !== "broken" && svg("polygon", { points: `${to.x},${endY} ${to.x - 8},${endY - 5} ${to.x - 8},${endY + 5}` }),
    isWide && svg("text", { x: middle, y: endY - 8 }, label),
  );
}

/**
 * @param {Placed} node
 * @param {number} width
 */
function drawBox({ box, x, y }, width) {
  // The inner <svg> clips a name whose letters are wider than estimated.
  const text = svg(
    "svg",
    { width: width - 8, height: HEIGHT },
    svg("text", { class: "name", x: 30, y: 25 }, shortened(box.title, Math.floor((width - 38) / 8.2))),
    box.lines.map((line, row) =>
      svg("text", { x: 14, y: 45 + row * 18 }, shortened(line, Math.floor((width - 20) / 6.1))),
    ),
  );
  return svg(
    "g",
    { class: `box ${box.kind} ${box.level}`, transform: `translate(${x} ${y})` },
    svg("title", {}, [box.title, ...box.lines].join("\n")),
    svg("rect", { width, height: HEIGHT, rx: 9 }),
    svg("circle", { cx: 19, cy: 20, r: 5 }),
    text,
  );
}
