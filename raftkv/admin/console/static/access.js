// Users, roles and permissions, and who may read and write a given key.

import { call, poll } from "./api.js";
import { badge, card, html, table, update } from "./dom.js";
import { keyParameter, showKey } from "./format.js";
import { verdict } from "./freshness.js";
import { keyField } from "./prefix.js";

const PAUSE_SECONDS = 2;
const PARTIAL = "Only your own user and its roles are shown. Listing the others needs a --user who has the role root.";
const OPEN = "Authentication is disabled, so every client may read and write every key. Once it is enabled, this applies:";

export function accessPage({ query, signal, report }) {
  const [lists, answer] = [html("div.stack"), html("div")];
  let asking;

  function ask(key) {
    asking?.abort();
    asking = new AbortController();
    const page = { signal: AbortSignal.any([signal, asking.signal]), report };
    update(answer, html("p.empty", key ? "Reading…" : "Enter a key to see who may read and write it."));
    poll(PAUSE_SECONDS, page, async () => {
      const found = await call("access", { key });
      if (page.signal.aborted) return;
      update(lists, accounts(found));
      if (key) update(answer, rights(found, key));
    });
  }

  ask(keyParameter(query, "key"));
  return html("div.stack.access", lists, card("Access to a key", keyField(query, "key", "Key", "Key", ask), answer));
}

function accounts({ enabled, users, roles, partial }) {
  const state = enabled ? badge("Authentication is enabled", "good") : badge("Authentication is disabled", "warn");
  const userRows = users.map(({ name, roles }) => [html("b", name), roles.join(", ")]);
  const roleRows = roles.map(({ name, permissions }) => [
    html("b", name),
    name === "root" ? "everything" : permissions.map(permission),
  ]);
  const userTable = table(["User", "Roles"], userRows, "Add a user with raftctl user add.");
  return [
    partial && html("p.notice.info", PARTIAL),
    card("Users", enabled !== null && verdict(state), userTable),
    card("Roles", null, table(["Role", "Permissions"], roleRows, "Add a role with raftctl role add.")),
  ];
}

function rights({ enabled, users }, key) {
  const cell = (roles) => verdict(roles.length ? [badge("yes", "good"), ` as ${roles.join(", ")}`] : "no");
  const rows = users.map(({ name, read, write }) => [html("b", name), cell(read), cell(write)]);
  const headings = ["User", `May read ${showKey(key)}`, "May write it"];
  return [enabled === false && html("p.notice.warn", OPEN), table(headings, rows, "There are no users.")];
}

function permission({ kind, key, end, prefix }) {
  const code = (text) => html("span.mono", showKey(text));
  let keys = ["keys from ", code(key), " to before ", code(end)];
  if (end === "") keys = code(key);
  else if (end === "\0") keys = key <= "\0" ? "all keys" : ["all keys from ", code(key)];
  else if (prefix) keys = ["prefix ", code(key)];
  return html("div", badge(kind), " ", keys);
}
