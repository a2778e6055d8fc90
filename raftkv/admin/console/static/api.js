// Talks to the command that serves the page. URLs are relative, so they contain the token.

const GONE = "The connection was lost. Check that the command is still running.";
const RETRY_MS = 2000;

/** Call a function of the server. Errors have a message for the user, and the HTTP `status`. */
export async function call(name, parameters = {}) {
  const response = await fetch(`api/${name}`, { method: "POST", body: JSON.stringify(parameters) }).catch(() => {
    throw new Error(GONE);
  });
  if (!response.ok) throw Object.assign(new Error(await response.text()), { status: response.status });
  return response.json();
}

/** Call `receive(data, first)` for each message of a stream. After an error, the stream starts afresh. */
export function subscribe(name, parameters, { signal, report }, receive) {
  if (signal.aborted) return;
  const url = new URL(`api/${name}?${encodeURIComponent(JSON.stringify(parameters))}`, location.href);
  const socket = new WebSocket(url.href.replace("http", "ws"));
  let first = true;

  function close() {
    socket.onclose = socket.onmessage = null;
    socket.close();
    signal.removeEventListener("abort", close);
  }

  function retry(message) {
    close();
    report(new Error(message));
    setTimeout(() => subscribe(name, parameters, { signal, report }, receive), RETRY_MS);
  }

  signal.addEventListener("abort", close);
  socket.onclose = () => retry(GONE);
  socket.onmessage = (event) => {
    const data = JSON.parse(event.data);
    if (data.error) return retry(data.error);
    if (first) report();
    receive(data, first);
    first = false;
  };
}

/** Run `refresh` now and after every pause, while the page is visible. */
export async function poll(seconds, { signal, report }, refresh) {
  while (!signal.aborted) {
    if (!document.hidden) await refresh().then(() => report(), report);
    await new Promise((resolve) => setTimeout(resolve, seconds * 1000));
  }
}
