// Keys and bytes by prefix: the result of raftctl du. It reads every value, so it starts only on request.

import { subscribe } from "./api.js";
import { card, html, stat, table, update } from "./dom.js";
import { clock, keyLink, keyParameter, number, showKey, size } from "./format.js";
import { keyField, partialNote } from "./prefix.js";

export function spacePage({ query, signal, report }) {
  const form = keyField(query, "prefix", "Prefix", "All keys", measure);
  form.className = "measure";
  form.append(html("button.primary", "Measure"));
  const totals = html("div.card.stats", figures());
  const content = html("div.space", html("p.empty", "Measuring reads every value below the prefix, at one revision."));
  let measuring;

  function measure(prefix) {
    measuring?.abort();
    measuring = new AbortController();
    const shown = AbortSignal.any([signal, measuring.signal]);
    const reading = new AbortController();

    // `subscribe` restarts a stream that ends or fails. That is too costly if it would fail again.
    function follow(error, source) {
      if (error) update(content, html("p.empty", error.status === 400 ? error.message : "The measurement failed."));
      if (error?.status === 400) reading.abort();
      report(error, source);
    }

    update(totals, figures());
    update(content, html("p.empty", "Reading…"));
    subscribe("usage", { prefix }, { signal: AbortSignal.any([shown, reading.signal]), report: follow }, (data) => {
      if (!data.usage) return update(content, progress(data));
      reading.abort();
      report(null, { signal: shown, read: Date.now() });
      update(totals, figures(data));
      const empty = data.usage.keys ? "The prefix is a single key." : "No key has this prefix.";
      update(content, table(["Prefix", "Share", "#Size", "#Keys", "#Mean size"], rows(data.usage, data.usage.size), empty));
    });
  }

  if (query.has("prefix")) measure(keyParameter(query, "prefix"));
  return html("div.stack", totals, card("Space by prefix", form, content));
}

const mean = (usage) => size(usage?.keys ? Math.round(usage.size / usage.keys) : null);

function figures({ usage, revision, partial } = {}) {
  return [
    stat("Size", size(usage?.size), "Keys and values, without history"),
    stat("Keys", number(usage?.keys), partial && partialNote()),
    stat("Mean size", mean(usage)),
    stat("Revision", number(revision), usage && `Read at ${clock()}`),
  ];
}

function progress({ done, total }) {
  const bar = html("progress", { value: done, max: total, "aria-label": "Keys read" });
  return html("p.empty", bar, `${number(done)} of ${number(total)} keys`);
}

function rows(parent, total, level = "outer") {
  function row(name, usage) {
    const bar = html(`progress.${level}`, { value: usage.size, max: total, "aria-hidden": true });
    const share = html("div.share", bar, html("small.number", `${((100 * usage.size) / total).toFixed(1)}%`));
    return [html(`div.${level}`, name), share, size(usage.size), number(usage.keys), mean(usage)];
  }

  const listed = parent.children.flatMap((child) => [row(link(child.prefix), child), ...rows(child, total, "inner")]);
  return parent.omitted ? [...listed, row(html("span.muted", `${number(parent.omitted)} more`), parent.rest)] : listed;
}

/** A folder leads to its own measurement, and a key to its value. */
function link(prefix) {
  if (!prefix.endsWith("/")) return keyLink(prefix);
  return html("a.mono", { href: `#space?${new URLSearchParams({ prefix: showKey(prefix) })}` }, showKey(prefix));
}
