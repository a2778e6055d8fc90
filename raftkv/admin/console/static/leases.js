// Leases, and the locks and elections that are built on them.

import { call, poll } from "./api.js";
import { card, html, table, update } from "./dom.js";
import { keyLink, number, plural, showKey } from "./format.js";

export function leasesPage(page) {
  const element = html("div.stack");
  const index = Number(page.query.get("page"));
  const link = (text, step) => html("a", { href: `#leases?page=${index + step}` }, text);
  poll(2, page, async () => {
    const { leases, locks, total, more } = await call("leases", { page: index });
    const scope = (more || index > 0) && html("small", "Of the leases on this page");
    const paging = [html("small", plural(total, "lease")), index > 0 && link("Previous", -1), more && link("Next", 1)];
    const lockTable = table(
      ["Name", "Held by", "#Fencing token", "Waiting"],
      locks.map(lockRow),
      "No lock is held.",
    );
    const leaseTable = table(["Lease", "Time to live", "Keys"], leases.map(leaseRow), "There are no leases.");
    update(element, card("Locks and elections", scope, lockTable), card("Leases", paging, leaseTable));
  });
  return element;
}

function lockRow({ name, queue: [holder, ...waiting] }) {
  const link = ({ key, lease, owner }) => html("div", keyLink(key, { text: owner || lease }));
  return [html("b.mono", showKey(name)), link(holder), number(holder.revision), waiting.map(link)];
}

function leaseRow({ id, ttl, granted, keys, count }) {
  return [
    html("span.mono", id),
    [html("progress", { value: ttl, max: granted, "aria-hidden": true }), `${number(ttl)} of ${number(granted)} s`],
    [
      keys.map((key) => html("div", keyLink(key))),
      count > keys.length && html("small", `and ${number(count - keys.length)} more`),
    ],
  ];
}
