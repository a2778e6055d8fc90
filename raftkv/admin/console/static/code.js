// Values and diffs as blocks of text.

import { html } from "./dom.js";

const MAX_COLOURED_LINES = 3000;
const DIFF_TAGS = { "+": "ins", "-": "del", "@": "span.hunk", " ": "span" };

function block(label, lines, colour) {
  const attributes = { tabindex: 0, role: "group", "aria-label": label };
  return html(
    "pre.code",
    attributes,
    lines.length > MAX_COLOURED_LINES ? html("span", lines.join("\n")) : lines.map(colour),
  );
}

export function valueBlock({ form, text }) {
  return block("Value", text.split("\n"), (line) => {
    const field = form === "yaml" && line.match(/^([ -]*)([^ ]+:)( .*|)$/);
    return html("span", field ? [field[1], html("span.info", field[2]), field[3]] : line, "\n");
  });
}

/** Return an element that shows the lines of a unified diff. */
export function diffBlock(lines) {
  if (lines.length === 0) return html("p.empty", "The values are the same.");
  return block("Difference", lines, (line) => html(DIFF_TAGS[line[0]], line, "\n"));
}
