// The tree of keys and their search, next to the selected key.

import { KeyDetail } from "./detail.js";
import { button, html } from "./dom.js";
import { openEditor } from "./editor.js";
import { keyLink, keyParameter } from "./format.js";
import { prefixField, remember } from "./prefix.js";
import { KeySearch } from "./search.js";
import { KeyTree } from "./tree.js";

export function keysPage(page) {
  const { query, signal, report } = page;
  const pane = html("div.card.pane", html("p.empty", "Select a key to see its value and its history."));
  const tree = new KeyTree(page, select);
  const search = new KeySearch(page, open);
  let selection;

  function select(key, revision = 0) {
    remember(query, "key", key);
    selection?.abort();
    selection = new AbortController();
    const detail = new KeyDetail(key, revision, { signal: AbortSignal.any([signal, selection.signal]), report });
    pane.replaceChildren(detail.element);
    tree.select(key);
  }

  /** Select a key, and change the filter if that excludes it. */
  function open(key) {
    if (key.startsWith(keyParameter(query, "prefix"))) select(key);
    else location.hash = keyLink(key).hash;
  }

  const revision = Number(query.get("revision"));
  query.delete("revision");
  if (query.get("key")) select(keyParameter(query, "key"), revision);
  const filter = prefixField(
    page,
    (prefix) => tree.reset(prefix),
    (changes) => tree.apply(changes),
  );
  const create = button("New key", () => openEditor(tree.folder, null, open), { class: "writes" });
  return html("div.keys", html("div.card.pane", html("header", filter, create), search.element, tree.element), pane);
}
