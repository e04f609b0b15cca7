// REST: one call, its error in words, and patience with limits.

/** How often one call waits because it was told to come back later. */
const WAITS_MAX = 3;
/** The longest such wait in seconds; whoever is told to wait longer tells its user. */
const WAIT_MAX = 10;
/** After so long without an answer a call has failed. */
const PATIENCE_MS = 15_000;
const UPLOAD_MS = 300_000;

/** An answer that is no success; `status` is 0 where there was no answer. */
export class ApiError extends Error {
  constructor(status, code, message) {
    super(message);
    Object.assign(this, { status, code });
  }
}

export class Api {
  #token;

  constructor(token) {
    this.#token = token;
  }

  call = (method, path, body, extraHeaders) => this.#call(method, path, body, extraHeaders);

  say(channel, message, files) {
    const payload = { ...message, enforce_nonce: true };
    const form = new FormData();
    form.append("payload_json", JSON.stringify(payload));
    files.forEach((file, at) => form.append(`files[${at}]`, file));
    return this.#call("POST", `/channels/${channel}/messages`, files.length > 0 ? form : payload);
  }

  typing = (channel) => this.#call("POST", `/channels/${channel}/typing`);
  directWith = (user) => this.#call("POST", "/users/@me/channels", { recipient_id: user });

  /** Newest first; those before an id when one is given. */
  history(channel, limit, before) {
    const older = before ? `&before=${before}` : "";
    return this.#call("GET", `/channels/${channel}/messages?limit=${limit}${older}`);
  }

  async #call(method, path, body, extraHeaders) {
    for (let waited = 0; ; waited++) {
      const answer = await this.#once(method, path, body, extraHeaders);
      if (answer.status === 204) return null;
      const said = await answer.json().catch(() => ({}));
      if (answer.ok) return said;
      if (answer.status === 429 && waited < WAITS_MAX && said.retry_after <= WAIT_MAX) {
        await new Promise((done) => setTimeout(done, said.retry_after * 1000));
        continue;
      }
      throw new ApiError(answer.status, said.code ?? 0, fieldError(said.errors) ?? said.message ?? `The server returned status ${answer.status}`);
    }
  }

  async #once(method, path, body, extraHeaders) {
    const headers = { ...extraHeaders, Authorization: this.#token };
    const isUpload = body instanceof FormData;
    if (body !== undefined && !isUpload) headers["Content-Type"] = "application/json";
    try {
      return await fetch(`/api/v10${path}`, {
        method,
        headers,
        body: isUpload ? body : JSON.stringify(body),
        // The last ack is sent while the page closes.
        keepalive: path.endsWith("/ack"),
        signal: AbortSignal.timeout(isUpload ? UPLOAD_MS : PATIENCE_MS),
      });
    } catch {
      throw new ApiError(0, 0, "The server is not responding.");
    }
  }
}

/** The first message in the `errors` tree of a validation error. */
function fieldError(errors) {
  return errors?._errors?.[0].message ?? Object.values(errors ?? {}).map(fieldError)[0];
}
