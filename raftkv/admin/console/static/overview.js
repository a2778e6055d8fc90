// The members of the cluster, with health, alarms, size, certificates, backup and request rates.

import { call, poll } from "./api.js";
import { card, html, stat, svg, table, update } from "./dom.js";
import { duration, number, plural, size, sum } from "./format.js";
import { healthStat, judged, memberCells, TONES } from "./health.js";

const SAMPLES = 60;
const METHODS = ["Range", "Put", "Txn", "DeleteRange"];
/** Time that a dead member may add to a refresh: twice PROBE_SECONDS in overview.py. */
const BUSY_SECONDS = 4;

export function overviewPage(page) {
  const element = html("div.stack", html("p.empty", "Asking the members…"));
  let previous = [];
  let samples = [];

  async function refresh() {
    const report = await call("overview");
    const { members } = report;
    const rates = requestRates(previous, members);
    previous = members;
    if (rates) samples = [...samples, rates].slice(-SAMPLES);
    update(element, summary(report), upkeep(report), memberTable(members), requestCharts(members, samples));
  }

  poll(1, page, refresh, BUSY_SECONDS);
  return element;
}

/** Return the calls per second by method, or null if no member reported its counters both times. */
function requestRates(previous, members) {
  let rates = null;
  for (const member of members) {
    const before = previous.find(({ id }) => id === member.id);
    if (!before?.requests || !member.requests) continue;
    rates ??= Object.fromEntries([...METHODS, "Other"].map((method) => [method, 0]));
    for (const [method, count] of Object.entries(member.requests)) {
      // A restart resets the counters.
      const added = Math.max(0, count - (before.requests[method] ?? 0));
      rates[METHODS.includes(method) ? method : "Other"] += added / (member.time - before.time);
    }
  }
  return rates;
}

function summary({ health, problems, members, listed }) {
  const healthy = sum(members.map(({ severity }) => !severity));
  const alarms = [...new Set(members.flatMap((member) => member.alarms))];
  const highest = (field) =>
    members.reduce((best, member) => (member[field] > (best[field] ?? -1) ? member : best), {});
  const largest = highest("size");
  const quota = largest.quota > 0 ? `, quota ${size(largest.quota)}` : "";
  const count = html("div", `${healthy} of ${plural(members.length, listed ? "member" : "endpoint")} healthy`);
  const worst = problems[0] && html("a", { href: "#doctor" }, problems[0].summary);
  const none = largest.size == null ? "unknown" : "None";
  return html(
    "div.card.stats",
    healthStat("Health", health, [count, worst]),
    judged("Alarms", alarms.join(", ") || none, null, alarms.length ? TONES[health] : ""),
    stat("Revision", number(highest("revision").revision), `term ${number(highest("term").term)}`),
    stat("Size", size(largest.size), `${size(largest.inUse)} in use${quota}`),
  );
}

/** Return the release, the certificates and the backup. etcd reports none of them. */
function upkeep({ members, problems }) {
  const releases = [...new Set(members.map(({ release }) => release).filter(Boolean))].sort();
  if (!releases.length) return null;
  const api = members.find(({ release }) => release).version;
  const mixed = releases.length > 1;
  const note = mixed ? "The members run different releases." : `with the API of etcd ${api}`;
  const { state = "unknown", note: progress = "The leader has not responded." } =
    members.find(({ backup }) => backup)?.backup ?? {};
  const severity = problems.find(({ code }) => code.startsWith("backup-"))?.severity;
  const tone = TONES[severity] ?? (state === "current" ? "good" : "");
  return html(
    "div.card.stats",
    stat("Release", `raftkv ${releases.join(", ")}`, note, mixed ? "warn" : ""),
    certificates(members),
    judged("Backup", state[0].toUpperCase() + state.slice(1), progress, tone),
  );
}

const firstToExpire = (certificates = []) => certificates.toSorted((one, other) => one.ends - other.ends)[0];
const day = (certificate) => new Date(certificate.ends * 1000).toISOString().slice(0, 10);
const hoursLeft = ({ ends }) => Math.floor((ends - Date.now() / 1000) / 3600);
const expiryTone = (certificate) => (hoursLeft(certificate) < 0 ? "bad" : certificate.due ? "warn" : "");

function certificates(members) {
  const all = members.flatMap(({ name, certificates = [] }) => certificates.map((one) => ({ name, ...one })));
  const first = firstToExpire(all);
  if (!first) return stat("Certificates", "None", "The members do not use TLS.");
  const hours = hoursLeft(first);
  const left = hours < 24 ? plural(hours, "hour") : plural(Math.floor(hours / 24), "day");
  const note = `The ${first.use} of ${first.name} ${hours < 0 ? "expired" : "expires first,"} on ${day(first)}.`;
  return judged("Certificates", hours < 0 ? "Expired" : `${left} left`, note, expiryTone(first));
}

function expiry({ certificates }) {
  const first = firstToExpire(certificates);
  return first ? html(`span.date.${expiryTone(first)}`, { title: first.use }, day(first)) : "–";
}

function memberTable(members) {
  const tls = members.some(({ certificates }) => certificates?.length);
  const facts = ["Member", "Role", "Health", "Endpoint", "Version", ...(tls ? ["Expires"] : [])];
  const headings = [...facts, "#Term", "#Commit index", "#Size", "#Read"];
  const rows = members.map((member) => [
    ...memberCells(member),
    member.release ?? member.version ?? "–",
    ...(tls ? [expiry(member)] : []),
    number(member.term),
    number(member.commit),
    size(member.size),
    duration(member.readSeconds),
  ]);
  return card("Members", null, table(headings, rows));
}

function requestCharts(members, samples) {
  const chart = (method) => {
    const rates = samples.map((sample) => sample[method]);
    return stat(method, number(rates.at(-1)), sparkline(rates));
  };
  const content = members.some(({ requests }) => requests)
    ? html("div.stats", [...METHODS, "Other"].map(chart))
    : html("p.empty", "No member serves /metrics on its client port.");
  return card("Requests per second", html("small", "All members, including the requests of this page"), content);
}

function sparkline(values) {
  const top = Math.max(5, ...values) * 1.1;
  const points = values.map((value, index) => `${index / Math.max(1, values.length - 1)},${1 - value / top}`).join(" ");
  return svg(
    "svg.sparkline",
    { viewBox: "0 0 1 1", preserveAspectRatio: "none", "aria-hidden": true },
    values.length > 1 && [svg("polygon", { points: `0,1 ${points} 1,1` }), svg("polyline", { points })],
  );
}
