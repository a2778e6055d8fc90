// The line below the navigation that names the cluster and the user, so that nobody edits the wrong cluster.

import { call, followPulse, load } from "./api.js";
import { badge, html, update } from "./dom.js";
import { trackFreshness } from "./freshness.js";

/** Return the line. While the cluster does not work, it says so beside the last known cluster. */
export function sessionLine() {
  const [place, state, user] = [html("span.place"), html("span"), html("span.user")];
  const { signal } = new AbortController();
  const report = trackFreshness(place, signal, ({ stale, problems }) => {
    update(state, stale && html("span.badge.bad", { title: problems.join(" ") }, "unconfirmed"));
  });

  load({ signal, report }, () => call("session")).then((session) => {
    function show({ id, members = [] }) {
      const where = `${members.length ? ` (${members.join(", ")})` : ""} at ${session.endpoints.join(", ")}`;
      update(place, html("span", { title: where.trim() }, "Cluster ", html("b.mono", id), where));
    }

    document.body.classList.toggle("read-only", session.readOnly);
    const who = html("span", session.user ? ["User ", html("b", session.user)] : "No user");
    update(user, who, session.readOnly && badge("read-only", "info"));
    show({});
    followPulse({ signal, report }, (cluster) => cluster.id && show(cluster));
  });
  return html("div.session", { role: "group", "aria-label": "Session" }, place, state, user);
}
