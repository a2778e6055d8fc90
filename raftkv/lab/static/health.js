// What is wrong with the cluster. It follows from the members and the clients, whatever faults the lab has caused.

const ALARMS = { NOSPACE: "writes are refused", CORRUPT: "the data of the members differs" };
const RECENT_SECONDS = 10;

/** Return a sentence for each problem at the moment that is shown, except for those that a fault's label states. */
export function problems(run) {
  const { members, faults } = run;
  const has = (name, ...kinds) => faults.some(({ kind, member }) => member === name && kinds.includes(kind));
  const found = run.state("cluster").alarms.map(([name, kind]) => `${kind} alarm of ${name}: ${ALARMS[kind] ?? "unknown"}`);
  for (const { name, role, damaged } of members) {
    if (role === "down" && !has(name, "kill", "wipe")) found.push(`${name} has exited`);
    else if (role === "paused" && !has(name, "pause")) found.push(`${name} is paused`);
    else if (role === "starting") found.push(`${name} is starting`);
    else if (role === "removed") found.push(`${name} was removed from the cluster`);
    else if (damaged) found.push(`${name} has a damaged store`);
  }
  if (!members.some(({ role }) => role === "leader")) found.push("No leader");
  return found.length ? found : failingWrites(run);
}

/** Report failing writes. This catches causes unknown to the lab, such as authentication that the user enabled. */
function failingWrites(run) {
  const puts = run.between("operation", run.time - RECENT_SECONDS, run.time).filter(({ kind }) => kind === "put");
  const latest = Object.values(Object.groupBy(puts, ({ member }) => member)).map((ones) => ones.at(-1));
  const failing = latest.length > 0 && latest.every(({ outcome }) => outcome !== "ok");
  return failing ? [`Writes fail: ${puts.at(-1).error}`] : [];
}
