// A search field that selects a prefix and follows its changes.

import { subscribe } from "./api.js";
import { html } from "./dom.js";
import { parseKey, showKey } from "./format.js";

/** Store a parameter in the URL without reloading the page. */
export function remember(query, name, value) {
  query.set(name, value);
  history.replaceState(null, "", `${location.hash.split("?")[0]}?${query}`);
}

/** `onStart(prefix)` is called whenever a watch begins, and `onChanges` with all changes from then on. */
export function prefixField({ query, signal, report }, onStart, onChanges) {
  const value = showKey(query.get("prefix") ?? "");
  const input = html("input.mono", {
    value,
    "aria-label": "Prefix",
    placeholder: "Filter by prefix",
    spellcheck: "false",
  });
  let watching;

  function watch(event) {
    event?.preventDefault();
    const prefix = parseKey(input.value);
    if (event) remember(query, "prefix", prefix);
    watching?.abort();
    watching = new AbortController();
    const receive = ({ changes }, first) => (first ? onStart(prefix) : onChanges(changes));
    subscribe("changes", { prefix }, { signal: AbortSignal.any([signal, watching.signal]), report: explain }, receive);
  }

  function explain(error) {
    const denied = error?.message.includes("permission denied");
    report(denied ? new Error("Permission denied. Enter a prefix that your user may read.") : error);
  }

  watch();
  return html("form.prefix", { role: "search", onsubmit: watch }, input);
}
