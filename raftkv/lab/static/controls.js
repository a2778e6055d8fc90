// The buttons that cause and end faults.

import { call } from "../api.js";
import { button, html } from "../dom.js";
import { problems } from "./health.js";
import { faultsOfLink } from "./run.js";

const ERROR_MS = 10_000;
const LINK_ACTIONS = { cut: "Cut", cut_direction: "One way", delay: "Delay" };
const MEMBER_ACTIONS = {
  kill: "Kill",
  restart: "Restart",
  pause: "Pause",
  isolate: "Isolate",
  slow_disk: "Slow disk",
  full_disk: "Full disk",
  damage: "Damage disk",
  wipe: "Wipe disk",
  remove: "Remove",
};
const MESSAGE_ACTIONS = { lose_messages: "Lose", duplicate_messages: "Duplicate", reorder_messages: "Reorder" };
const CLUSTER_ACTIONS = { kill_leader: "Kill leader", partition: "Partition", add: "Add member" };

export class Controls {
  linkAction = "cut";
  /** Number of calls in progress. */
  pending = 0;

  constructor(run, report) {
    Object.assign(this, { run, report });
  }

  /** Buttons act on the cluster as it is now, even while the page shows an earlier moment. */
  get cluster() {
    return this.run.state("cluster", Infinity);
  }

  get member() {
    return this.cluster.members.includes(this.selected) ? this.selected : this.cluster.members[0];
  }

  /** Whether a scene is running. Another fault would change its course. */
  get locked() {
    return Boolean(this.run.state("scene", Infinity)?.running);
  }

  select(member) {
    this.selected = member;
  }

  async send(name, parameters) {
    if (this.locked && name !== "cancel") return;
    this.run.live = true;
    this.pending += 1;
    this.report();
    await call(name, parameters).catch((error) => this.fail(error));
    this.pending -= 1;
  }

  fail(error) {
    this.report(error);
    clearTimeout(this.errorTimer);
    this.errorTimer = setTimeout(this.report, ERROR_MS);
  }

  /** Restore a faulty link, or break a healthy one. A one-way cut changes its direction before it ends. */
  async clickLink(member, other) {
    const action = this.linkAction;
    const forth = faultsOfLink(this.cluster.faults, member, other);
    const back = faultsOfLink(this.cluster.faults, other, member);
    for (const { id } of new Set([...forth, ...back])) await this.send("undo", { fault: id });
    if (back.length) return;
    if (forth.length === 0) this.send("act", { action, member, other });
    else if (action === "cut_direction") this.send("act", { action, member: other, other: member });
  }

  async download() {
    const href = URL.createObjectURL(new Blob([await call("export")], { type: "text/html" }));
    html("a", { href, download: "raftkv-lab.html" }).click();
    URL.revokeObjectURL(href);
  }

  /** A button that makes a call. It keeps the focus while it is disabled. */
  callButton(label, name, parameters, attributes) {
    return button(label, () => this.send(name, parameters), { "aria-disabled": this.locked, ...attributes });
  }

  faultButton({ id, label }) {
    return this.callButton(`${label} ×`, "undo", { fault: id }, { class: "badge bad", "aria-label": `End ${label}` });
  }

  tools(inspector) {
    const { on } = this.run.state("traffic", Infinity);
    const healthy = this.run.faults.length + problems(this.run).length === 0;
    return [
      html("small", this.pending > 0 && !this.locked && "Working…"),
      this.callButton(on ? "Stop traffic" : "Start traffic", "traffic", { on: !on }),
      this.callButton("Send one write", "write", { member: this.member }, { title: `Through ${this.member}` }),
      inspector.toggle(),
      button("Export", () => this.download().catch((error) => this.fail(error))),
      this.callButton("Heal all", "act", { action: "heal" }, { class: !healthy && "primary" }),
    ];
  }

  buttons() {
    const group = (title, hint, actions, create) =>
      html("fieldset", html("legend", html("b", title), ` ${hint}`), Object.entries(actions).map(create));
    const mode = ([action, label]) =>
      button(label, () => (this.linkAction = action), { "aria-pressed": this.linkAction === action });
    const toggle =
      (member) =>
      ([action, label]) => {
        // A single cut link is also a partition, so that button does not toggle.
        const fault = this.cluster.faults.find(
          (one) => one.kind === action && (one.member ?? "") === member && action !== "partition",
        );
        if (fault) return this.callButton(label, "undo", { fault: fault.id }, { class: "bad", "aria-pressed": true });
        return this.callButton(label, "act", { action, member });
      };
    return [
      group("Links", "click one to break or restore it", LINK_ACTIONS, mode),
      group(`Member ${this.member}`, "click another to select it", MEMBER_ACTIONS, toggle(this.member)),
      group("Messages", "30% of them", MESSAGE_ACTIONS, toggle("")),
      group("Cluster", "", CLUSTER_ACTIONS, toggle("")),
    ];
  }
}
