// Keys and bytes by prefix: the result of raftctl du. It reads every value, so it starts only on request.

import { subscribe } from "./api.js";
import { card, html, stat, table, update } from "./dom.js";
import { keyLink, number, parseKey, showKey, size } from "./format.js";
import { remember } from "./prefix.js";

export function spacePage({ query, signal, report }) {
  const value = showKey(query.get("prefix") ?? "");
  const input = html("input.mono", { value, "aria-label": "Prefix", placeholder: "All keys", spellcheck: "false" });
  const form = html("form.measure", { onsubmit: measure }, input, html("button.primary", "Measure"));
  const totals = html("div.card.stats", figures());
  const content = html("div.space", html("p.empty", "Measuring reads every value below the prefix, at one revision."));
  let measuring;

  function measure(event) {
    event?.preventDefault();
    const prefix = parseKey(input.value);
    if (event) remember(query, "prefix", prefix);
    measuring?.abort();
    const current = (measuring = new AbortController());

    // Abort the stream once it ends or fails, because `subscribe` would restart it.
    function fail(error) {
      if (current.signal.aborted) return;
      report(error);
      if (!error) return;
      current.abort();
      update(content, html("p.empty", "The measurement failed."));
    }

    update(totals, figures());
    update(content, html("p.empty", "Reading…"));
    subscribe("usage", { prefix }, { signal: AbortSignal.any([signal, current.signal]), report: fail }, (data) => {
      if (!data.usage) return update(content, progress(data));
      current.abort();
      update(totals, figures(data.usage, data.revision));
      const empty = data.usage.keys ? "The prefix is a single key." : "No key has this prefix.";
      update(content, table(["Prefix", "Share", "#Size", "#Keys", "#Mean size"], rows(data.usage, data.usage.size), empty));
    });
  }

  if (query.has("prefix")) measure();
  return html("div.stack", totals, card("Space by prefix", form, content));
}

const mean = (usage) => size(usage?.keys ? Math.round(usage.size / usage.keys) : null);

function figures(usage, revision) {
  return [
    stat("Size", size(usage?.size), "Keys and values, without history"),
    stat("Keys", number(usage?.keys)),
    stat("Mean size", mean(usage)),
    stat("Revision", number(revision)),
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
  return html("a.mono", { href: `#space?${new URLSearchParams({ prefix })}` }, showKey(prefix));
}
