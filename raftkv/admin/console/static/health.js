// The judgements of raftctl doctor, as Overview and Doctor both show them.

import { badge, html, stat } from "./dom.js";
import { verdict, verdictNote } from "./freshness.js";

export const TONES = { healthy: "good", warning: "warn", critical: "bad", note: "info" };
const TITLES = { healthy: "Healthy", warning: "Degraded", critical: "Critical" };
const ROLE_TONES = { leader: "good", learner: "info" };

/** A `stat` whose figure and note vanish while the page is stale. */
export function judged(label, value, note, tone = "") {
  return stat(label, verdict(html(`span.${tone}`, value)), verdictNote(note));
}

export const healthStat = (label, health, note) => judged(label, TITLES[health], note, TONES[health]);

/** Return the cells with the name, the role, the state and the endpoint of a member. */
export function memberCells({ name, id, role, severity, state, problem, endpoint }) {
  const health = html(`span.${TONES[severity ?? "healthy"]}`, state.replaceAll("-", " "));
  return [
    [html("b", name), html("br"), html("small.mono", id)],
    verdict(role ? badge(role, ROLE_TONES[role]) : "–"),
    verdict(health, problem && [html("br"), html("small", problem)]),
    html("span.mono", endpoint),
  ];
}
