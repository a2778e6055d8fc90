// The line below the navigation that names the cluster and the user, so that nobody edits the wrong cluster.

import { call, poll } from "./api.js";
import { badge, html, update } from "./dom.js";

/** Return the line. It keeps the last known cluster while no member responds. */
export function sessionLine() {
  const element = html("div.session", { role: "group", "aria-label": "Session" });
  let cluster;

  function show({ endpoints, user, readOnly }) {
    const members = cluster?.members.length ? ` (${cluster.members.join(", ")})` : "";
    const place = `${members} at ${endpoints.join(", ")}`;
    const name = html("span.place", { title: place.trim() }, "Cluster ", html("b.mono", cluster?.id), place);
    const who = user ? html("span", "User ", html("b", user)) : html("span", "No user");
    document.body.classList.toggle("read-only", readOnly);
    update(element, name, who, readOnly && badge("read-only", "info"));
  }

  // The page reports errors itself.
  poll(10, { signal: new AbortController().signal, report() {} }, async () => {
    const session = await call("session");
    show(session);
    cluster = await call("cluster");
    show(session);
  });
  return element;
}
