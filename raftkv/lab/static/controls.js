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

/** Return a click handler that ignores the second click of a double-click, which may even hit another button. */
export const once = (handler) => (event) => event.detail > 1 || handler();

export class Controls {
  linkAction = "cut";
  /** Whether an action is under way. */
  calling = false;
  /** Time at which the run shows the result of the last action. */
  doneAt = 0;

  constructor(run, report) {
    Object.assign(this, { run, report });
  }

  /** Return the state of a track that the buttons show. The live view lags a little, and the buttons must not. */
  state(track) {
    return this.run.state(track, this.run.live ? Infinity : this.run.time);
  }

  get member() {
    const { members } = this.state("cluster");
    return members.includes(this.selected) ? this.selected : members[0];
  }

  /** Whether a scene is running. Another fault would change its course. */
  get playing() {
    return Boolean(this.run.state("scene", Infinity)?.running);
  }

  get working() {
    return this.calling || this.run.end < this.doneAt;
  }

  /** Whether the page may not act, because it shows the past or because the cluster is still changing. */
  get locked() {
    return !this.run.live || this.run.stale || this.playing || this.working;
  }

  select(member) {
    this.selected = member;
  }

  /** Return the attributes of an element whose click makes calls, each given as [name, parameters]. */
  action(...calls) {
    return { "aria-disabled": this.locked, onclick: once(() => this.locked || this.send(calls)) };
  }

  async send(calls) {
    this.calling = true;
    this.report();
    try {
      for (const [name, parameters] of calls) this.doneAt = await call(name, parameters);
    } catch (error) {
      this.fail(error);
    }
    this.calling = false;
  }

  fail(error) {
    this.report(error);
    clearTimeout(this.errorTimer);
    this.errorTimer = setTimeout(this.report, ERROR_MS);
  }

  /** Restore a faulty link, or break a healthy one. A one-way cut changes its direction before it ends. */
  linkCalls(member, other) {
    const [action, { faults }] = [this.linkAction, this.state("cluster")];
    const [forth, back] = [faultsOfLink(faults, member, other), faultsOfLink(faults, other, member)];
    const calls = [...new Set([...forth, ...back])].map(({ id }) => ["undo", { fault: id }]);
    if (calls.length === 0) calls.push(["act", { action, member, other }]);
    else if (action === "cut_direction" && !back.length) calls.push(["act", { action, member: other, other: member }]);
    return calls;
  }

  async download() {
    const href = URL.createObjectURL(new Blob([await call("export")], { type: "text/html" }));
    html("a", { href, download: "raftkv-lab.html" }).click();
    URL.revokeObjectURL(href);
  }

  /** A button that makes a call. It keeps the focus while it is disabled. */
  callButton(label, name, parameters, attributes) {
    return button(label, null, { ...this.action([name, parameters]), ...attributes });
  }

  faultButton({ id, label }) {
    return this.callButton(`${label} ×`, "undo", { fault: id }, { class: "badge bad", "aria-label": `End ${label}` });
  }

  tools(inspector) {
    const { on } = this.state("traffic") ?? { on: true };
    const healthy = this.run.faults.length + problems(this.run).length === 0;
    return [
      html("small", this.working && !this.playing && "Working…"),
      this.callButton(on ? "Stop traffic" : "Start traffic", "traffic", { on: !on }),
      this.callButton("Send one write", "write", { member: this.member }, { title: `Through ${this.member}` }),
      inspector.toggle(),
      button(
        "Export",
        once(() => this.download().catch((error) => this.fail(error))),
      ),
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
        const fault = this.state("cluster").faults.find(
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
