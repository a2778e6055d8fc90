// Talks to the command that serves the page. URLs are relative, so they contain the token.
// `load`, `poll` and `subscribe` retry by themselves, and pass each outcome to the `report` of freshness.js.

const GONE = "The connection was lost. Check that the command is still running.";
const RETRY_MS = 2000;
const TICK_MS = 100;
/** Time after which silence counts as a failure. The server gives up on the cluster sooner, so it can tell why. */
const PATIENCE_MS = 4000;

const sleep = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds));

/** Call a function of the server. Errors have a message for the user, and the HTTP `status`. */
export async function call(name, parameters = {}) {
  const response = await fetch(`api/${name}`, { method: "POST", body: JSON.stringify(parameters) }).catch(() => {
    throw new Error(GONE);
  });
  if (!response.ok) throw Object.assign(new Error(await response.text()), { status: response.status });
  return response.json();
}

/**
 * Run `read` until it succeeds, and return its result; nothing if `signal` is aborted first. The page is stale after a
 * failure. An error that a retry cannot end, such as a compacted revision, is thrown instead.
 */
export async function load({ signal, report }, read) {
  const done = new AbortController();
  const source = { signal: AbortSignal.any([signal, done.signal]) };
  try {
    while (!signal.aborted) {
      try {
        return await read();
      } catch (error) {
        if (error.status === 400) throw error;
        report(error, source);
      }
      await sleep(RETRY_MS);
    }
  } finally {
    done.abort();
  }
}

/** Run `refresh` now and after every pause, while the page is visible. It is expected to take `busySeconds`. */
export async function poll(seconds, { signal, report }, refresh, busySeconds = 0) {
  const source = { signal, due: 0, maxAge: (seconds + busySeconds) * 1000 + PATIENCE_MS };
  report(null, source);
  for (; !signal.aborted; await sleep(TICK_MS)) {
    if (document.hidden || Date.now() < source.due) continue;
    const began = Date.now();
    source.due = Infinity;
    try {
      await refresh();
      report(null, Object.assign(source, { began, read: Date.now() }));
    } catch (error) {
      report(error, source);
    }
    source.due = Math.min(source.due, Date.now() + seconds * 1000);
  }
}

/**
 * Call `receive(data, first)` for each message of a stream. After an `error`, the stream starts afresh, with the
 * current content of `parameters`. A message with a `problem` makes the page stale until the next one without.
 */
export function subscribe(name, parameters, { signal, report }, receive, source = { signal, live: true }) {
  if (signal.aborted) return;
  const url = new URL(`api/${name}?${encodeURIComponent(JSON.stringify(parameters))}`, location.href);
  const socket = new WebSocket(url.href.replace("http", "ws"));
  let first = true;

  function close() {
    socket.onclose = socket.onmessage = null;
    socket.close();
    signal.removeEventListener("abort", close);
  }

  function retry(message, status) {
    close();
    report(Object.assign(new Error(message), { status }), source);
    setTimeout(() => subscribe(name, parameters, { signal, report }, receive, source), RETRY_MS);
  }

  signal.addEventListener("abort", close);
  socket.onclose = () => retry(GONE);
  socket.onmessage = (event) => {
    const data = JSON.parse(event.data);
    if (data.error) return retry(data.error, data.status);
    if (data.problem) return report(new Error(data.problem), source);
    source.read = Date.now();
    report(null, source);
    receive(data, first);
    first = false;
  };
}

/** Make a page stale while the cluster does not serve reads. `receive` gets the cluster's ID and members. */
export function followPulse({ signal, report }, receive = () => {}) {
  const source = { signal, pulse: true, asked: Date.now(), maxAge: PATIENCE_MS };
  report(null, source);
  subscribe("pulse", {}, { signal, report }, receive, source);
}
