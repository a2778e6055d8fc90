// The clients that cause the most load: the table of raftctl top.

import { call, poll } from "./api.js";
import { card, html, table, update } from "./dom.js";

const PAUSE_SECONDS = 5;
const PERIODS = { "1 minute": 60, "5 minutes": 300, "1 hour": 3600 };
const HEADINGS = ["Measure", "#Load", "#Share", "Host", "User", "Key or prefix"];

export function topPage(page) {
  const element = html("div.stack");
  const seconds = Number(page.query.get("seconds") ?? 300);
  const period = ([text, length]) => (length === seconds ? html("b", text) : html("a", { href: `#top?seconds=${length}` }, text));
  const row = ([measure, load, share, ...names]) => [html("b", measure), load, share, ...names.map((name) => html("span.mono", name))];
  poll(PAUSE_SECONDS, page, async () => {
    const { summary, gaps, rows } = await call("top", { seconds });
    const tools = [html("small", summary), Object.entries(PERIODS).map(period)];
    const notices = gaps.map((text) => html("p.notice.warn", text));
    update(element, notices, card("Heaviest clients", tools, table(HEADINGS, rows.map(row))));
  });
  return element;
}
