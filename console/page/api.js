// Requests to the console. All URLs are relative, so the page works under any prefix.

const TOKEN_KEY = `ordu-token:${new URL(".", location.href).pathname}`;
/** The longest silence of a working stream. The console sends its time every second. */
const SILENCE_MS = 10_000;
const RETRY_MS = { first: 500, last: 5_000 };
const LAST_LINE_BYTES = 200;

let token = null;
try {
  token = sessionStorage.getItem(TOKEN_KEY);
} catch {
  // The browser forbids storage.
}

/** Sets the token, and keeps it until the tab closes. */
export function setToken(value) {
  token = value;
  try {
    sessionStorage.setItem(TOKEN_KEY, value);
  } catch {
    // Without storage, the page asks again after a reload.
  }
}

async function send(path, options = {}) {
  const headers = { ...options.headers };
  // `fetch` throws on other characters, and no token contains them.
  if (/^[ -~]+$/.test(token ?? "")) headers.authorization = `Bearer ${token}`;
  const response = await fetch(`api/${path}`, { ...options, headers }).catch(() => {
    throw new Error("the console does not respond");
  });
  if (response.ok) return response;
  const body = await response.json().catch(() => ({}));
  const error = new Error(body.message ?? `the console has responded with ${response.status}`);
  throw Object.assign(error, { code: body.code });
}

export async function get(path, query) {
  return (await send(`${path}?${new URLSearchParams(query)}`)).json();
}

/** Returns what the client may do. */
export async function getAccess() {
  return { ...(await get("access", {})), hasToken: token !== null };
}

export function post(path, body) {
  return postText(path, {}, JSON.stringify(body));
}

/** Sends JSON as a person has written it. A parser would round numbers, and reorder keys. */
export async function postText(path, query, body) {
  const options = { method: "POST", headers: { "content-type": "application/json" }, body };
  const parameters = new URLSearchParams(query).toString();
  return (await send(parameters ? `${path}?${parameters}` : path, options)).json();
}

/** Returns an export as a file. Fails if it is cut off. */
export async function getExport(query) {
  const file = await (await send(`export?${new URLSearchParams(query)}`)).blob();
  const last = (await file.slice(-LAST_LINE_BYTES).text()).trimEnd().split("\n").at(-1);
  if (!last.startsWith('{"end":')) throw new Error("the export was cut off; try again");
  return { file, ...JSON.parse(last).end };
}

/** Returns the state of an entity as text, with its tag. */
export async function getState(entity) {
  const response = await send(`state?${new URLSearchParams(entity)}`);
  return { text: await response.text(), tag: response.headers.get("etag") };
}

/** Yields the name and the data of each server-sent event. Calls `onBytes` for each chunk. */
async function* readEvents(response, onBytes) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let line = "";
  let name = "";
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    onBytes();
    const parts = chunk.value.split("\n");
    const rest = parts.pop();
    for (const part of parts) {
      line += part;
      if (line.startsWith("event: ")) name = line.slice(7);
      if (line.startsWith("data: ")) yield [name, JSON.parse(line.slice(6))];
      line = "";
    }
    line += rest;
  }
}

/** Reads the stream forever. Opens it again after each failure or long silence. */
export async function follow({ onEvent, onLost, askToken }) {
  let retryMs = RETRY_MS.first;
  for (;;) {
    const abort = new AbortController();
    let timer;
    const watch = () => {
      clearTimeout(timer);
      timer = setTimeout(() => abort.abort(), SILENCE_MS);
    };
    let failure = new Error("the stream has ended");
    try {
      watch();
      const response = await send("stream", { signal: abort.signal });
      for await (const [name, data] of readEvents(response, watch)) {
        retryMs = RETRY_MS.first;
        onEvent(name, data);
      }
    } catch (error) {
      failure = abort.signal.aborted ? new Error("the console does not respond") : error;
    }
    clearTimeout(timer);
    abort.abort();
    onLost(failure.message);
    if (failure.code === "unauthorized") {
      await askToken(token !== null && "The token is wrong.");
    } else if (failure.code === "forbidden" && token !== null) {
      await askToken("This token may only call entities. The page needs one that may read.");
    } else {
      await new Promise((resolve) => setTimeout(resolve, retryMs));
      retryMs = Math.min(retryMs * 2, RETRY_MS.last);
    }
  }
}
