// Values and diffs as blocks of text.

import { html } from "./dom.js";

const MAX_COLOURED_LINES = 3000;
const MAX_MARKED_CHARACTERS = 200_000;
/** Characters that are invisible, or reorder the text. */
const CONTROLS = /((?:(?![\t\n])[\p{Cc}\p{Bidi_Control}])+)/u;
const DIFF_TAGS = { "+": "ins", "-": "del", "@": "span.hunk", " ": "span" };

function escaped(character) {
  const code = character.charCodeAt().toString(16);
  return character === "\r" ? "\\r" : code.length > 2 ? `\\u${code.padStart(4, "0")}` : `\\x${code.padStart(2, "0")}`;
}

/** Draw control characters as escapes. A copy of the text still has the characters themselves. */
function marked(line) {
  const mark = (run) => html("span.control", { "data-escape": [...run].map(escaped).join("") }, run);
  return line.split(CONTROLS).map((part, index) => (index % 2 ? mark(part) : part));
}

function block(label, lines, colour) {
  const text = lines.join("\n");
  const isLarge = lines.length > MAX_COLOURED_LINES || (text.length > MAX_MARKED_CHARACTERS && CONTROLS.test(text));
  const attributes = { tabindex: 0, role: "group", "aria-label": label };
  return html("pre.code", attributes, isLarge ? html("span", text) : lines.map(colour));
}

export function valueBlock({ form, text, managed }) {
  function colour(line) {
    const field = form === "yaml" && line.match(/^([ -]*)([^ ]+:)( .*|)$/);
    return html("span", field ? [field[1], html("span.info", field[2]), field[3]] : marked(line), "\n");
  }
  return [block("Value", text.split("\n"), colour), managed && folded(block("managedFields", managed.split("\n"), colour))];
}

/** `update` would close a details element, so the state is that of a checkbox, which has no attribute. */
const folded = (content) => [html("label.fold", html("input", { type: "checkbox" }), "Show managedFields"), content];

/** Return an element that shows the lines of a unified diff. */
export function diffBlock(lines) {
  if (lines.length === 0) return html("p.empty", "The values are the same.");
  return block("Difference", lines, (line) => html(DIFF_TAGS[line[0]], marked(line), "\n"));
}
