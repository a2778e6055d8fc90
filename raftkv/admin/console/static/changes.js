// The newest changes below a prefix, as they happen.

import { badge, button, card, html, stat, table, update } from "./dom.js";
import { keyLink, keyParameter, number, size } from "./format.js";
import { prefixField, remember } from "./prefix.js";

const SHOWN = 500;
const RENDER_MS = 250;
const RATE_MS = 3000;
const HEADINGS = ["#Revision", "Change", "Key", "#Version", "#Size"];
const GAP = "Some earlier changes may be missing: they were compacted, or too many to catch up with.";

// These outlast a visit, so that the list goes on after a look at a key.
const position = {};
let newest = null;
let total = 0;
let hasGap = false;
/** The list that is shown during a pause; null otherwise. */
let frozen = null;

export function changesPage(page) {
  const figures = html("div.card.stats");
  const notice = html("p.notice.warn");
  const list = html("div.changes");
  const pause = button("Pause", () => {
    frozen = frozen ? null : newest;
    showList();
  });
  let samples = [];
  let shown;

  function restart() {
    [newest, total, hasGap, frozen, samples] = [[], 0, false, null, []];
  }

  function receive(changes, gap) {
    total += changes.length;
    hasGap ||= gap;
    if (changes.length) newest = changes.reverse().concat(newest).slice(0, SHOWN);
  }

  function showList() {
    update(pause, frozen ? "Resume" : "Pause");
    if (!newest || shown === (frozen ?? newest)) return;
    shown = frozen ?? newest;
    const limit = shown.length === SHOWN && html("p.empty", `The list holds the newest ${SHOWN} changes.`);
    update(list, table(HEADINGS, shown.map(row), "Waiting for changes…"), limit);
  }

  function render() {
    if (!newest || document.hidden) return;
    const now = performance.now();
    samples = [...samples.filter(({ time }) => time > now - RATE_MS), { time: now, total }];
    const rate = ((total - samples[0].total) * 1000) / (now - samples[0].time || 1);
    update(
      figures,
      stat("Received", number(total)),
      stat("Per second", figures.closest(".stale") ? "unknown" : number(rate)),
      stat("Revision", number(newest[0]?.revision)),
    );
    update(notice, hasGap && GAP);
    showList();
  }

  if (!page.query.has("prefix") && position.prefix) remember(page.query, "prefix", position.prefix);
  if (keyParameter(page.query, "prefix") !== position.prefix) newest = null;
  const timer = setInterval(render, RENDER_MS);
  page.signal.addEventListener("abort", () => clearInterval(timer));
  const tools = [prefixField(page, restart, receive, position), pause];
  return html("div.stack", figures, card("Live changes", tools, notice, list));
}

function row({ key, revision, version, size: bytes }) {
  if (version === 0)
    return [number(revision), badge("deleted", "bad"), keyLink(key, { revision: revision - 1 }), "", ""];
  const kind = version === 1 ? badge("created", "good") : badge("updated");
  return [number(revision), kind, keyLink(key, { revision }), number(version), size(bytes)];
}
