// What is wrong with the cluster, with the evidence and the remedy: the report of raftctl doctor.

import { call, poll } from "./api.js";
import { badge, card, html, table, update } from "./dom.js";
import { clock, duration, number, plural, size } from "./format.js";
import { verdict } from "./freshness.js";
import { healthStat, judged, memberCells, TONES } from "./health.js";

const PAUSE_SECONDS = 10;
const BUSY_SECONDS = 15;
const FAILED = "The cluster could not be examined. Start its members, or start the console with other --endpoints or credentials.";

export function doctorPage(page) {
  const element = html("div.stack", html("p.empty", "Observing the members for a few seconds…"));

  async function diagnose() {
    try {
      const report = await call("doctor");
      update(element, summary(report), findings(report), memberTable(report));
    } catch (error) {
      if (!element.querySelector(".card")) update(element, html("p.empty", FAILED));
      throw error;
    }
  }

  poll(PAUSE_SECONDS, page, diagnose, BUSY_SECONDS);
  return element;
}

function summary({ health, findings, voters, working_voters: working, tolerated_failures: tolerated }) {
  const count = (severity) => findings.filter((finding) => finding.severity === severity).length;
  const problems = count("critical") + count("warning");
  const margin = tolerated === 0 ? "The next failure stops the cluster" : "Voters that may fail without an outage";
  return html(
    "div.card.stats",
    healthStat("Diagnosis", health, `at ${clock()}`),
    judged("Problems", problems || "None", problems > 0 && `${count("critical")} critical, ${plural(count("warning"), "warning")}`),
    judged("Working voters", `${working} of ${voters}`, `${Math.floor(voters / 2) + 1} needed for a quorum`),
    judged("Failures tolerated", number(tolerated), tolerated !== null && margin, tolerated === 0 && voters > 1 ? "warn" : ""),
  );
}

function findings({ findings }) {
  const healthy = "No problem with quorum, lag, data, disks, links, elections, quota, compaction or certificates.";
  const content = findings.length ? findings.map(finding) : html("p.empty", verdict(healthy));
  return card("Findings", html("small", "This page only reads. It runs none of the commands."), content);
}

function finding({ severity, summary, evidence, advice, commands }) {
  const facts = evidence.map((text) => html("li", text));
  const lines = commands.map((command) => html("code.mono", command));
  return html(
    "article.finding",
    html("div", badge(severity, TONES[severity])),
    html("div", html("b", summary), html("ul.muted", facts)),
    html("div", html("p", advice), lines),
  );
}

function memberTable({ members, observed_seconds: seconds }) {
  const headings = ["Member", "Role", "State", "Endpoint", "#Fastest read", "#Mean sync", "#Size", "#Quota"];
  const rows = members.map((member) => [
    ...memberCells(member),
    duration(member.read_seconds),
    duration(member.sync_seconds),
    size(member.size_bytes),
    size(member.quota_bytes),
  ]);
  return card("Members", html("small", `Observed for ${seconds} s`), table(headings, rows));
}
