// Leases, and the locks and elections that are built on them.

import { call, poll, subscribe } from "./api.js";
import { button, card, html, table, update } from "./dom.js";
import { clock, keyLink, number, plural, showKey } from "./format.js";
import { verdict } from "./freshness.js";
import { partialNote } from "./prefix.js";

export const leasesPage = (page) => html("div.stack", lockCard(page), leaseCard(page));

function lockCard(page) {
  const element = html("div.locks");
  const show = (tools, content) => update(element, card("Locks and elections", tools, content));
  show(null, html("p.empty", "Looking for locks…"));
  const source = { signal: page.signal, live: true };
  const draw = ({ locks, partial }) => {
    const headings = ["Name", "Held by", "#Fencing token", "Waiting"];
    show(partial && partialNote(), table(headings, locks.map(lockRow), verdict("No lock is held.")));
    // The server sends the table again only if it changes.
    source.redraw = () => draw({ locks, partial });
  };
  subscribe("locks", {}, page, draw, source);
  return element;
}

function lockRow({ name, oldest, holders, waiting }) {
  const link = ({ key, lease, owner }) => html("div", keyLink(key, { text: showKey(owner) || lease }));
  const holder = holders.length ? holders.map(link) : ["Nobody: it is blocked by the older key ", keyLink(oldest)];
  return [html("b.mono", showKey(name)), holder, number(holders[0]?.revision), waiting.map(link)];
}

/** The list follows the cluster. Each lease is read only once, because that takes a request of its own. */
function leaseCard(page) {
  const element = html("div");
  const index = Number(page.query.get("page"));
  const link = (text, step) => html("a", { href: `#leases?page=${index + step}` }, text);
  let known = new Map();
  let again = false;
  poll(2, page, async () => {
    if (again) [known, again] = [new Map(), false];
    const found = await call("leases", { page: index, known: [...known.keys()].join(" ") });
    if (found.refusal) return update(element, card("Leases", null, html("p.empty", found.refusal)));
    for (const lease of found.details) known.set(lease.id, { ...lease, read: Date.now() });
    known = new Map(found.ids.filter((id) => known.has(id)).map((id) => [id, known.get(id)]));
    const paging = [index > 0 && link("Previous", -1), found.more && link("Next", 1)];
    const tools = [html("small", plural(found.total, "lease")), paging, button("Read again", () => (again = true))];
    const empty = found.total ? "This page has no leases." : "There are no leases.";
    const leases = table(["Lease", "Time to live", "Keys", "#Read at"], [...known.values()].map(leaseRow), empty);
    update(element, card("Leases", tools, leases));
  });
  return element;
}

function leaseRow({ id, ttl, granted, keys, count, hidden, read }) {
  return [
    html("span.mono", id),
    [html("progress", { value: ttl, max: granted, "aria-hidden": true }), `${number(ttl)} of ${number(granted)} s`],
    [
      keys.map((key) => html("div", keyLink(key))),
      count > keys.length && html("small", `and ${number(count - keys.length)} more`),
      hidden && html("small", "Your user may not read all of them."),
    ],
    clock(read),
  ];
}
