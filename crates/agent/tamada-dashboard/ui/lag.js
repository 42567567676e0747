// Keeps the replicas' lag since the page was opened, and draws it.

import { html, svg } from "./dom.js";
import { bytes, shortened } from "./format.js";

/** @import { State } from "./types.js" */

/** @typedef {"receive_lag" | "replay_lag"} Measure */
/** @typedef {{at: number, leader: ?string, members: Map<string, Record<Measure, ?number>>}} Sample */

/** The time axis grows from the first length to the second, in milliseconds. */
const [MIN_SPAN, MAX_SPAN] = [60_000, 600_000];
/** A longer time between two samples, as in a hidden tab, interrupts the line. */
const MAX_GAP = 10_000;
/** The smallest top of the axis, so that a few bytes do not look like a problem. */
const MIN_SCALE = 64 * 1024;
/** style.css has this many classes `series-N`. */
const COLOURS = 6;
const PLOT = { left: 52, top: 8, height: 68, bottom: 20 };

/** @type {Sample[]} */
let samples = [];

/**
 * @param {State} state
 * @param {number} at By the browser's clock, so that the chart does not depend on a member's.
 */
export function record(state, at) {
  const members = new Map(
    state.members.map(({ name, receive_lag, replay_lag }) => [name, { receive_lag, replay_lag }]),
  );
  samples = samples.filter((sample) => at - sample.at <= MAX_SPAN);
  samples.push({ at, leader: state.leader, members });
}

/**
 * @param {State} state
 * @param {number} width
 */
export function lagCharts(state, width) {
  const series = state.members
    .map((member, index) => ({ member, colour: `series-${index % COLOURS}` }))
    .filter(({ member }) => samples.some((sample) => sample.members.get(member.name)?.replay_lag != null));
  if (!series.length) return [html("p.muted", "No replica reports its position.")];
  const lines = series.map(({ member, colour }) => ({ name: member.name, colour }));
  const legend = series.map(({ member, colour }) =>
    html(`li.${colour}`, html("bdi", shortened(member.name, 24)), html("b", bytes(member.replay_lag))),
  );
  return [
    html("h3", "Not yet received", html("span.muted", " · lost if this replica were promoted")),
    chart("receive_lag", lines, width),
    html("h3", "Not yet replayed", html("span.muted", " · not visible to its queries")),
    chart("replay_lag", lines, width),
    html("ul.legend", legend),
  ];
}

/**
 * @param {Measure} measure
 * @param {{name: string, colour: string}[]} lines
 * @param {number} width
 */
function chart(measure, lines, width) {
  const end = samples[samples.length - 1].at;
  const span = Math.max(Math.ceil((end - samples[0].at) / 30_000) * 30_000, MIN_SPAN);
  /** @type {(sample: Sample, name: string) => ?number} */
  const value = (sample, name) => sample.members.get(name)?.[measure] ?? null;
  const peak = samples.reduce(
    (peak, sample) => Math.max(peak, ...lines.map(({ name }) => value(sample, name) ?? 0)),
    0,
  );
  const scale = 2 ** Math.ceil(Math.log2(Math.max(peak, MIN_SCALE)));
  const right = width - 2;
  const x = (/** @type {number} */ at) => Math.round(right - ((end - at) / span) * (right - PLOT.left));
  const y = (/** @type {number} */ lag) => Math.round(PLOT.top + PLOT.height * (1 - lag / scale));

  /** @param {string} name */
  const path = (name) =>
    samples.map((sample, index) => {
      const [lag, before] = [value(sample, name), samples[index - 1]];
      if (lag === null) return "";
      const continues = before && value(before, name) !== null && sample.at - before.at <= MAX_GAP;
      return continues ? `L${x(sample.at)} ${y(lag)}` : `M${x(sample.at)} ${y(lag)}h0`;
    });
  const changes = leaderChanges().map(({ at }) => at);
  const baseline = y(0) + PLOT.bottom - 4;
  return svg(
    "svg",
    { class: "chart", width, height: y(0) + PLOT.bottom, role: "img", "aria-label": `At most ${bytes(peak)}` },
    [0, scale / 2, scale].flatMap((lag) => [
      svg("path", { class: "grid", d: `M${PLOT.left} ${y(lag)}H${right}` }),
      svg("text", { class: "end", x: PLOT.left - 6, y: y(lag) + 4 }, bytes(lag)),
    ]),
    svg("text", { x: PLOT.left, y: baseline }, `${span / 60_000} min ago`),
    svg("text", { class: "end", x: right, y: baseline }, "now"),
    changes.map((at) => svg("path", { class: "change", d: `M${x(at)} ${PLOT.top}V${y(0)}` })),
    changes
      .slice(-1)
      .map((at) =>
        svg("text", { class: "end", x: Math.max(x(at) - 4, PLOT.left + 64), y: PLOT.top + 13 }, "new leader"),
      ),
    lines.map(({ name, colour }) => svg("path", { class: `line ${colour}`, d: path(name).join("") })),
  );
}

/** The samples in which another member has the lock than before. */
function leaderChanges() {
  const led = samples.filter((sample) => sample.leader !== null);
  return led.filter((sample, index) => index > 0 && sample.leader !== led[index - 1].leader);
}
