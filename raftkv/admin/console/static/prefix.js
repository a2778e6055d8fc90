// Fields for a key or a prefix. That of the Keys and Changes pages follows the changes below its prefix.

import { subscribe } from "./api.js";
import { html, update } from "./dom.js";
import { keyParameter, parseKey, showKey } from "./format.js";

/** Store a key or a prefix in the URL without reloading the page. */
export function remember(query, name, key) {
  query.set(name, showKey(key));
  history.replaceState(null, "", `${location.hash.split("?")[0]}?${query}`);
}

/** Say that a list leaves out some keys. */
export const partialNote = () => html("small", "Only what your user may read");

/** A form with one field for a key or a prefix, which the URL remembers. `onSubmit` receives the bytes. */
export function keyField(query, name, label, placeholder, onSubmit) {
  const value = showKey(keyParameter(query, name));
  const input = html("input.mono", { value, "aria-label": label, placeholder, spellcheck: "false" });

  function submit(event) {
    event.preventDefault();
    remember(query, name, parseKey(input.value));
    onSubmit(keyParameter(query, name));
  }

  return html("form.prefix", { onsubmit: submit }, input);
}

/**
 * `onStart(prefix)` is called whenever a watch begins, and `onChanges(changes, gap)` with all changes from then on.
 *
 * With a `position`, which this keeps up to date, a watch of the same prefix is resumed instead. `gap` then tells
 * whether changes may be missing.
 */
export function prefixField({ query, signal, report }, onStart, onChanges, position) {
  const form = keyField(query, "prefix", "Prefix", "Filter by prefix", watch);
  const note = html("span");
  let watching;

  function watch(prefix) {
    watching?.abort();
    watching = new AbortController();
    const parameters = position ?? {};
    if (parameters.prefix !== prefix) Object.assign(parameters, { prefix, after: 0 });
    const page = { signal: AbortSignal.any([signal, watching.signal]), report };
    subscribe("changes", parameters, page, ({ changes, revision, partial, gap }, first) => {
      update(note, partial && partialNote());
      if (first && !parameters.after) onStart(prefix);
      else onChanges(changes, gap);
      if (position) position.after = revision;
    });
  }

  watch(keyParameter(query, "prefix"));
  form.role = "search";
  form.append(note);
  return form;
}
