// The tree of keys, next to the selected key.

import { poll } from "./api.js";
import { KeyDetail } from "./detail.js";
import { button, html } from "./dom.js";
import { openEditor } from "./editor.js";
import { prefixField, remember } from "./prefix.js";
import { KeyTree } from "./tree.js";

export function keysPage(page) {
  const { query, report } = page;
  const pane = html("div.card.pane", html("p.empty", "Select a key to see its value and its history."));
  const tree = new KeyTree({ onSelect: select, report });
  let detail;

  function select(key, revision = 0) {
    tree.selected = key;
    remember(query, "key", key);
    detail = new KeyDetail(key, revision, report);
    pane.replaceChildren(detail.element);
  }

  function restart(prefix) {
    tree.reset(prefix);
    if (detail) detail.stale = true;
  }

  function apply(changes) {
    tree.apply(changes);
    if (changes.some(({ key }) => key === detail?.key)) detail.stale = true;
  }

  // A busy key is read a few times per second, not after each change.
  poll(0.3, { signal: page.signal, report() {} }, async () => detail?.stale && detail.load());
  if (query.get("key")) select(query.get("key"), Number(query.get("revision")));
  query.delete("revision");
  const create = button("New key", () => openEditor(tree.cursor?.parent.path ?? "", null, select), { class: "writes" });
  return html(
    "div.keys",
    html("div.card.pane", html("header", prefixField(page, restart, apply), create), tree.element),
    pane,
  );
}
