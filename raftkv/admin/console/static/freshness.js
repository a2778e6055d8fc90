// Decides whether a part of the page is current. If it is not, the part is dimmed and loses its verdicts.

import { html, update } from "./dom.js";

const CHECK_MS = 250;
const LATE = "The response is overdue.";

/** Mark a judgement such as "Healthy". It becomes "unknown" as soon as its data is stale. */
export const verdict = (...content) => html("span.verdict", content);
/** Mark the explanation of a verdict, which vanishes with it. */
export const verdictNote = (...content) => html("span.verdict.note", content);

function age(seconds) {
  if (seconds < 120) return `${Math.floor(seconds)} s`;
  return seconds < 7200 ? `${Math.floor(seconds / 60)} min` : `${Math.floor(seconds / 3600)} h`;
}

/**
 * Follow the sources of `element` until `signal` is aborted. Return `report(error, source)`, which api.js calls with
 * the outcome of each read. Without a source, it shows the error of an action or, without an error, hides that.
 *
 * `show` receives the `problems`, whether the element is `stale`, and the `age` of its data, if it has any.
 *
 * A source has these fields. Times are those of Date.now, which also advances while the computer sleeps.
 *   signal   aborted when its data is no longer shown
 *   read     time at which its data was last known to be true
 *   asked    stands in for `read` until there is data, if the first response can be overdue too
 *   maxAge   milliseconds after `read` at which it is stale, even without an error
 *   live     whether it is sent every change, and so is current until it fails
 *   pulse    whether it tells the state of the cluster, which concerns all other sources
 *   began    for a poll, the start of its last successful read
 *   due      for a poll, the time of its next read
 *   redraw   for a live source, brings back its verdicts after another source has made the element stale
 */
export function trackFreshness(element, signal, show) {
  const errors = new Map();
  let actionError;
  let outage = { problem: "", since: 0 };

  function problemOf(source) {
    const isLate = Date.now() - (source.read ?? source.asked) > source.maxAge;
    return errors.get(source)?.message ?? (isLate ? LATE : "");
  }

  function check() {
    for (const source of errors.keys()) if (source.signal.aborted) errors.delete(source);
    let sources = [...errors.keys()];
    for (const source of sources) if (source.live && !errors.get(source)) source.read = Date.now();
    const pulse = sources.find((source) => source.pulse);
    const problem = pulse ? problemOf(pulse) : "";
    if (problem !== outage.problem) {
      for (const source of sources) source.due = 0;
      // An outage that is the first news of the cluster is older than the page.
      const isFirst = !pulse?.read && ["", LATE].includes(outage.problem);
      outage = { problem, since: isFirst ? 0 : Date.now() };
    }
    // Some pages work without a quorum. What they have read since the outage began is current.
    const isNewer = (source) => source.began >= outage.since && !problemOf(source);
    if (problem !== LATE && sources.some(isNewer)) sources = sources.filter((source) => source !== pulse);
    const problems = sources.map(problemOf).filter(Boolean);
    const stale = problems.length > 0;
    const reads = sources.map(({ read }) => read).filter(Boolean);
    const hasData = sources.some((source) => source.read && !source.pulse);
    if (!stale && element.classList.contains("stale")) for (const source of sources) source.redraw?.();
    element.classList.toggle("stale", stale);
    // The text is replaced rather than hidden, so that only a new read can bring a verdict back.
    for (const one of stale ? element.querySelectorAll(".verdict") : []) {
      update(one, !one.matches(".note") && html("span.muted", "unknown"));
    }
    show({
      stale,
      problems: [...new Set([...problems, actionError?.message])].filter(Boolean),
      age: stale && hasData && age((Date.now() - Math.min(...reads)) / 1000),
    });
  }

  const timer = setInterval(check, CHECK_MS);
  signal.addEventListener("abort", () => clearInterval(timer));
  return (error, source) => {
    if (source) errors.set(source, error);
    else actionError = error;
    check();
  };
}
