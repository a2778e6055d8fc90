// The latest messages, and the content of the one that the user has selected.

import { button, html } from "../dom.js";
import { family, reach } from "./run.js";

const LISTED = 30;
const LISTED_SECONDS = 120;
const FIELDS = "term prev_log_index prev_log_term entries commit last_log_index last_log_term granted rejected index";
const PURPOSES = {
  AppendEntries: "The leader sends the entries after prev_log_index, and its commit index.",
  AppendEntriesResponse: "The follower has the leader's log up to index on disk, unless it rejected the entries.",
  Heartbeat: "The leader resets the follower's election timer.",
  HeartbeatResponse: "The follower confirms that it still follows this leader.",
  PreVote: "The sender asks whether it could win an election in this term. Nobody's term changes.",
  PreVoteResponse: "The sender says whether it would grant its vote.",
  RequestVote: "A candidate asks for a vote, and says where its log ends.",
  RequestVoteResponse: "The sender grants or refuses its only vote in this term.",
  InstallSnapshot: "The leader sends its store up to index, because it has discarded entries that the follower needs.",
  TimeoutNow: "A leadership transfer: the receiver starts an election at once.",
  Propose: "A follower forwards the writes of its clients to the leader.",
  ReadIndex: "A follower asks how far it must apply the log before it may serve a read.",
  ReadIndexResponse: "A majority has confirmed the leader. The follower may serve the read once it has applied index.",
};
const REPAIR = "A member sends its store to replace a damaged one. Term 0 shows that it does not claim to lead.";

export class Inspector {
  heartbeats = false;
  selected = null;

  constructor(run, open) {
    Object.assign(this, { run, open });
  }

  /** Show a message, and stop the page while it is on its way. */
  select(message) {
    const { run } = this;
    if (run.time !== this.stoppedAt) this.until = run.time;
    run.seek(Math.min(message.time + (message.seconds * reach(message)) / 2, run.end));
    Object.assign(this, { selected: message, open: true, stoppedAt: run.time });
  }

  toggle() {
    const onclick = () => Object.assign(this, { open: !this.open, selected: null });
    return button("Inspect messages", onclick, { "aria-pressed": this.open });
  }

  draw() {
    if (this.run.live) this.selected = null;
    return this.selected ? this.details(this.selected) : this.list();
  }

  list() {
    const { run } = this;
    const wanted = (message) => this.heartbeats || family(message) !== "heartbeat";
    // Selecting a message goes back in time, but the later ones must stay in the list.
    if (run.time !== this.stoppedAt) this.until = run.time;
    const recent = run.between("message", this.until - LISTED_SECONDS, this.until).filter(wanted);
    const row = (message) =>
      button([html(`i.${family(message)}`), title(message), html("small", ` ${gist(message)}`)], () => this.select(message), {
        class: "message",
      });
    const label = this.heartbeats ? "Hide heartbeats" : "Show heartbeats";
    return html(
      "div.inspector",
      { role: "group", "aria-label": "Messages" },
      html(
        "div.row",
        html("b", "Newest first"),
        button(label, () => (this.heartbeats = !this.heartbeats)),
      ),
      recent.slice(-LISTED).reverse().map(row),
    );
  }

  details(message) {
    const text = (value) => (Array.isArray(value) ? value.join("\n") || "none" : String(value));
    const names = [...FIELDS.split(" ").filter((name) => name in message), "fate"];
    const style = (value) => (Array.isArray(value) && value.length > 0 ? "wide" : "");
    const back = () => (this.selected = null);
    return html(
      "div.inspector",
      { role: "group", "aria-label": "Message" },
      html("div.row", html("b", title(message)), button("Back", back)),
      html("p.muted", purpose(message)),
      html(
        "dl",
        names.map((name) => [html("dt", name), html(`dd.${style(message[name])}`, text(message[name]))]),
      ),
    );
  }
}

const purpose = ({ kind, term }) => (kind === "InstallSnapshot" && term === 0 ? REPAIR : PURPOSES[kind]);
const title = ({ from, to, kind }) => `${from} → ${to} ${kind}`;

/** Return what tells a message from the others of its kind. */
function gist({ kind, entries, prev_log_index: previous, commit, index, granted, rejected }) {
  if (granted === false || rejected) return "refused";
  if (kind !== "AppendEntries") return index ?? "";
  return entries.length ? `entry ${previous + 1}${entries.length > 1 ? "…" : ""}` : `commit ${commit}`;
}
