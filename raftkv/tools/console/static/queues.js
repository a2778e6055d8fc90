// The queues and schedules of the Python client. Finding them reads many keys, so only their states are polled.

import { call, poll } from "./api.js";
import { badge, button, card, html, table, update } from "./dom.js";
import { openDialog } from "./editor.js";
import { number, parseKey, showKey } from "./format.js";

const SCHEDULE_COLUMNS = ["Name", "Next due", "Current run", "Last success", "Last error", "Actions"];
const FAILURE_COLUMNS = ["Schedule", "Due", "Outcome", "#Attempts", "Error"];
/** The label and the tone of each state of a run. */
const STATES = {
  waiting: ["waits for a worker", "info"],
  running: ["running", "good"],
  delayed: ["waits for a retry", "warn"],
  dead: ["given up", "bad"],
  missed: ["missed", "bad"],
};
const QUEUE_COLUMNS = ["Name", "#Waiting", "#Running or delayed", "#Dead", "#Idle workers", "Running on", "Latest error"];

export function queuesPage(page) {
  const prefix = page.query.get("prefix") ?? "";
  const start = page.query.get("start") ?? "";
  const input = html("input.mono", { value: showKey(prefix), "aria-label": "Prefix", placeholder: "All keys" });
  const form = html("form.measure", { onsubmit: search }, input, html("button.primary", "Search"));
  const content = html("div.stack");
  let found;

  function search(event) {
    event.preventDefault();
    found = undefined;
    location.hash = address({ prefix: parseKey(input.value) });
  }

  async function refresh() {
    const { names, next } = (found ??= await call("queue_names", { prefix, start }));
    const read = (kind) => Promise.all(names.filter((one) => one.kind === kind).map(({ name }) => call(kind, { name })));
    const [all, queues] = await Promise.all([read("schedule"), read("queue")]);
    const schedules = all.filter(({ status, problem }) => status || problem);
    const rows = schedules.map((schedule) => scheduleRow(schedule, () => void refresh().catch(page.report)));
    const failures = schedules.flatMap(failureRows);
    const more = () => next && html("a", { href: address({ prefix, start: next }) }, "Search the next keys");
    update(
      content,
      card("Schedules", more(), table(SCHEDULE_COLUMNS, rows, "No schedule was found.")),
      card("Queues", more(), table(QUEUE_COLUMNS, queues.map(queueRow), "No queue with jobs or workers was found.")),
      failures.length > 0 && card("Failed and missed runs", null, table(FAILURE_COLUMNS, failures)),
    );
  }

  poll(2, page, refresh);
  return html("div.stack", form, content);
}

const address = (query) => `#queues?${new URLSearchParams(query)}`;
const lines = (texts) => texts.map((text) => html("div.mono", text));

function scheduleRow({ name, status, problem }, done) {
  const title = html("b.mono", showKey(name));
  const remove = button("Remove", () => confirmRemove(name, done), { class: "writes" });
  if (!status) return [title, "", "", "", problem, remove];
  const { timetable, next, overdue, early, current, success, error } = status;
  const warnings = [
    overdue && badge(current ? "delayed by the current run" : "overdue: no worker", "bad"),
    early && [badge("ran early", "warn"), html("div", `A clock was ahead, and has used the due times up to ${early}.`)],
  ];
  return [
    [title, html("div", timetable)],
    [html("div", next), warnings],
    current && [html("div", current.due), badge(...STATES[current.state]), lines([current.owner])],
    success?.due,
    error && [html("div", error.due), error.error],
    [button("Run now", () => confirmRun(name, done), { class: "writes" }), " ", remove],
  ];
}

function failureRows({ name, status }) {
  const row = ({ due, state, attempts, error }) => [due, badge(...STATES[state]), number(attempts), error];
  return (status?.failures ?? []).map((run) => [html("b.mono", showKey(name)), ...row(run)]);
}

function confirmRun(name, done) {
  const effect = "This adds a run. If a failed run waits for its retry, that run is tried at once instead.";
  const content = [html("p", "Run ", html("b.mono", showKey(name)), " now?"), html("p", effect)];
  openDialog("Run schedule", content, html("button.primary", "Run"), () => call("run_schedule", { name }).then(done));
}

function confirmRemove(name, done) {
  const effect = "Its history is deleted, and its current run is lost. A worker that starts later creates it again.";
  const content = [html("p", "Remove ", html("b.mono", showKey(name)), "?"), html("p", effect)];
  openDialog("Remove schedule", content, html("button.primary", "Remove"), () =>
    call("remove_schedule", { name }).then(done),
  );
}

function queueRow({ name, counts: { waiting, delayed, reserved, dead, idle }, workers, error }) {
  const counts = [waiting, reserved + delayed, dead, idle].map((count) => number(count));
  return [html("b.mono", showKey(name)), ...counts, lines(workers), error];
}
