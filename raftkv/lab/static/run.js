// The events of a run (see event_log.py), and the moment of it that the page shows.

/** How far the live view stays behind the newest batch, so that it moves smoothly between batches. */
const LAG_SECONDS = 0.1;
export const SLOW_MOTION = 0.15;

/** Return the number of events up to a time. */
function countUntil(events, time) {
  let [low, high] = [0, events.length];
  while (low < high) {
    const middle = (low + high) >> 1;
    if (events[middle].time <= time) low = middle + 1;
    else high = middle;
  }
  return low;
}

export class Run {
  tracks = {};
  start = 0;
  end = 0;
  time = 0;
  /** Whether `time` follows the cluster. Otherwise it advances at `speed`. */
  live = true;
  speed = 0;
  /** Whether events no longer arrive, as freshness.js has found. */
  stale = false;

  receive({ start, end, events }, first) {
    if (first) this.tracks = {};
    Object.assign(this, { start, end });
    for (const event of events) (this.tracks[event.track] ??= []).push(event);
    for (const track of Object.values(this.tracks)) track.splice(0, countUntil(track, start) - 1);
  }

  /** Show a moment, and continue from there at `speed` up to the time `until`. */
  seek(time, speed = 0, until = Infinity) {
    Object.assign(this, { time, speed, until, live: false });
  }

  advance(seconds) {
    const time = this.live ? Math.max(this.time + seconds, this.end - LAG_SECONDS) : this.time + seconds * this.speed;
    this.time = Math.min(Math.max(time, this.start, this.tracks.cluster[0].time), this.end);
    if (!this.live && this.time >= this.until) this.seek(this.until);
  }

  /** Return the state of a track, by default at the moment that is shown. */
  state(track, time = this.time) {
    const events = this.tracks[track] ?? [];
    return events[countUntil(events, time) - 1];
  }

  between(track, from, to) {
    const events = this.tracks[track] ?? [];
    return events.slice(countUntil(events, from), countUntil(events, to));
  }

  /** Return the periods in which the text `describe(state)` stays the same. */
  periods(track, from, to, describe) {
    const periods = [];
    for (const state of [this.state(track, from), ...this.between(track, from, to)]) {
      const previous = periods.at(-1);
      if (!state || describe(state) === previous?.text) continue;
      if (previous) previous.to = state.time;
      periods.push({ state, text: describe(state), from: Math.max(from, state.time), to });
    }
    return periods;
  }

  get members() {
    return this.state("cluster").members.map((name) => ({ name, ...this.state(name) }));
  }

  get faults() {
    return this.state("cluster").faults;
  }
}

/** Return the group of a message, which determines its colour. Reads are confirmed by heartbeats. */
export function family({ kind }) {
  if (/Vote|TimeoutNow/.test(kind)) return "vote";
  if (/Append|Propose/.test(kind)) return "append";
  return kind === "InstallSnapshot" ? "snapshot" : "heartbeat";
}

/** Return the part of its link that a message travels. */
export const reach = ({ fate }) => (["cut", "lost", "held"].includes(fate) ? 0.45 : 1);

export const faultsOfLink = (faults, from, to) =>
  faults.filter(({ links }) => links.some(([a, b]) => a === from && b === to));
