// The ends of the members' logs, aligned by index. As in the Raft dissertation, an entry shows its term.

import { card, html, svg } from "../dom.js";
import { number } from "../format.js";

const [CELL, ROW, LEFT, TOP, RIGHT] = [25, 26, 44, 24, 196];
/** Distances of the columns of figures from the right edge. */
const FIGURES = [160, 116, 68, 12];
const MAX_ENTRIES = 32; // as in probe.py
const TERM_COLOURS = 4;
const SCALE_STEP = 5;

export function logs({ members }, width) {
  const columns = Math.min(MAX_ENTRIES, Math.floor((width - LEFT - RIGHT) / CELL));
  // Entries are easier to follow if they do not move with each new one. A narrow chart has few cells to spare.
  const step = Math.min(SCALE_STEP, Math.ceil(columns / 4));
  const end = Math.ceil(Math.max(...members.map(({ last }) => last)) / step) * step;
  const first = Math.max(1, end - columns + 1);
  const indexes = Array.from({ length: columns }, (_, column) => first + column);
  const x = (index) => LEFT + (index - first) * CELL;
  const figures = (y, texts) => texts.map((text, column) => svg("text.end", { x: width - FIGURES[column], y }, text));

  function entry({ terms, last, commit, changes }, index) {
    const term = terms[terms.length - 1 - (last - index)];
    if (term === undefined) return null;
    return svg(
      `g.entry.term-${term % TERM_COLOURS}.${index > commit ? "uncommitted" : ""}`,
      svg("rect", { x: x(index), width: CELL - 3, height: CELL - 3, rx: changes.includes(index) ? 11 : 4 }),
      svg("text.middle", { x: x(index) + 11, y: 15 }, term),
    );
  }

  function compacted({ snapshot }) {
    const size = x(snapshot + 1) - LEFT - 3;
    const label = size > 130 && svg("text", { x: LEFT + 8, y: 15 }, `snapshot up to ${number(snapshot)}`);
    return svg("g.entry.snapshot", svg("rect", { x: LEFT, width: size, height: CELL - 3, rx: 4 }), label);
  }

  function row(member, place) {
    const { name, last, commit, snapshot, vote } = member;
    const votedFor = vote && members.find(({ id }) => id === vote)?.name;
    const label = `Log of ${name}: last index ${last}, commit index ${commit}, voted for ${votedFor ?? "nobody"}`;
    return svg(
      "g",
      { transform: `translate(0 ${TOP + place * ROW})`, role: "img", "aria-label": label },
      svg("text.name", { x: 14, y: 15 }, name),
      svg("g.figures", figures(15, [votedFor ?? "–", number(snapshot + 1), number(last), number(commit)])),
      snapshot >= first && compacted(member),
      last < first && svg("text", { x: LEFT, y: 15 }, last ? `← ends at ${number(last)}` : "empty"),
      indexes.map((index) => entry(member, index)),
    );
  }

  const marks = indexes.filter((index) => index % SCALE_STEP === 0);
  const scale = marks.map((index) => svg("text.middle", { x: x(index) + 11, y: 17 }, index));
  const heading = svg("g", { "aria-hidden": true }, figures(17, ["Vote", "First", "Last", "Commit"]), scale);
  const attributes = { height: TOP + members.length * ROW + 8, role: "group" };
  const legend = html("small", "Number: term. Dashed: not committed. Round: membership change.");
  return card("Logs", legend, svg("svg.chart", attributes, heading, members.map(row)));
}
