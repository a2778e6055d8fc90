// Users, roles and permissions. They are read once, because etcd appends each of these reads to its log.

import { call } from "./api.js";
import { badge, card, html, table, update } from "./dom.js";
import { showKey } from "./format.js";

export function accessPage({ report }) {
  const element = html("div.stack");
  call("access").then(({ enabled, users, roles }) => {
    const state = enabled ? badge("Authentication is enabled", "good") : badge("Authentication is disabled", "warn");
    const userRows = users.map(({ name, roles }) => [html("b", name), roles.join(", ")]);
    const roleRows = roles.map(({ name, permissions }) => [
      html("b", name),
      name === "root" ? "everything" : permissions.map(permission),
    ]);
    update(
      element,
      card("Users", enabled !== null && state, table(["User", "Roles"], userRows, "Add a user with raftctl user add.")),
      card("Roles", null, table(["Role", "Permissions"], roleRows, "Add a role with raftctl role add.")),
    );
  }, report);
  return element;
}

function permission({ kind, key, end, prefix }) {
  const code = (text) => html("span.mono", showKey(text));
  let keys = ["keys from ", code(key), " to before ", code(end)];
  if (end === "") keys = code(key);
  else if (end === "\0") keys = key <= "\0" ? "all keys" : ["all keys from ", code(key)];
  else if (prefix) keys = ["prefix ", code(key)];
  return html("div", badge(kind), " ", keys);
}
