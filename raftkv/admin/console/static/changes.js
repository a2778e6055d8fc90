// The newest changes below a prefix, as they happen.

import { poll } from "./api.js";
import { badge, button, card, html, stat, table, update } from "./dom.js";
import { keyLink, number, size } from "./format.js";
import { prefixField } from "./prefix.js";

const SHOWN_LIVE = 30;
const SHOWN_PAUSED = 500;
const RATE_MS = 3000;

export function changesPage(page) {
  const figures = html("div.card.stats");
  const list = html("div.changes");
  const pause = button("Pause", togglePause);
  let newest = null;
  let total = 0;
  let samples = [];
  let paused = false;

  function restart() {
    [newest, total, samples] = [[], 0, []];
    showList(0);
  }

  function receive(changes) {
    total += changes.length;
    newest = changes.reverse().concat(newest).slice(0, SHOWN_PAUSED);
  }

  function togglePause() {
    paused = !paused;
    update(pause, paused ? "Resume" : "Pause");
    if (newest) showList(SHOWN_PAUSED);
  }

  function showList(count) {
    const headings = ["#Revision", "Change", "Key", "#Version", "#Size"];
    update(list, table(headings, newest.slice(0, count).map(row), "Waiting for changes…"));
  }

  async function render() {
    if (!newest) return;
    const now = performance.now();
    samples = [...samples.filter(({ time }) => time > now - RATE_MS), { time: now, total }];
    const rate = ((total - samples[0].total) * 1000) / (now - samples[0].time || 1);
    const revision = newest[0]?.revision;
    update(
      figures,
      stat("Received", number(total)),
      stat("Per second", number(rate)),
      stat("Revision", number(revision)),
    );
    if (!paused) showList(SHOWN_LIVE);
  }

  poll(0.25, { signal: page.signal, report() {} }, render);
  return html("div.stack", figures, card("Live changes", [prefixField(page, restart, receive), pause], list));
}

function row({ key, revision, version, size: bytes }) {
  if (version === 0)
    return [number(revision), badge("deleted", "bad"), keyLink(key, { revision: revision - 1 }), "", ""];
  const kind = version === 1 ? badge("created", "good") : badge("updated");
  return [number(revision), kind, keyLink(key, { revision }), number(version), size(bytes)];
}
