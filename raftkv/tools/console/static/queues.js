// The queues and schedules of the Python client. Finding them reads many keys, so only their states are polled.

import { call, poll } from "./api.js";
import { card, html, table, update } from "./dom.js";
import { number, parseKey, showKey } from "./format.js";

const SCHEDULE_COLUMNS = ["Name", "Timetable", "Last due", "Next due", "Running on", "Latest error"];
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

  poll(2, page, async () => {
    const { names, next } = (found ??= await call("queue_names", { prefix, start }));
    const all = await Promise.all(names.map(({ name, kind }) => call(kind, { name })));
    const schedules = all.filter((one) => one.schedule).map(scheduleRow);
    const queues = all.filter((one) => !one.schedule).map(queueRow);
    const more = () => next && html("a", { href: address({ prefix, start: next }) }, "Search the next keys");
    update(
      content,
      card("Schedules", more(), table(SCHEDULE_COLUMNS, schedules, "No schedule was found.")),
      card("Queues", more(), table(QUEUE_COLUMNS, queues, "No queue with jobs or workers was found.")),
    );
  });
  return html("div.stack", form, content);
}

const address = (query) => `#queues?${new URLSearchParams(query)}`;
const lines = (texts) => texts.map((text) => html("div.mono", text));

function scheduleRow({ name, schedule, workers, error }) {
  return [html("b.mono", showKey(name)), schedule.times, schedule.last, schedule.next, lines(workers), error];
}

function queueRow({ name, counts: { waiting, reserved, dead, idle }, workers, error }) {
  const counts = [waiting, reserved, dead, idle].map((count) => number(count));
  return [html("b.mono", showKey(name)), ...counts, lines(workers), error];
}
