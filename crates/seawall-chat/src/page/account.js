// Who is logged in. The server renders the pages for logging in, signing up and the account's settings, and keeps the
// login in a cookie that scripts cannot read.

/** The pause before asking again while the server is unavailable. */
const RETRY_MS = 2_000;
const TIMEOUT_MS = 15_000;

/** The gateway closes during a logout, and the reload that follows must not cancel it. */
let isLeaving = false;

/**
 * Resolves with the token for the REST API and the gateway. Without a login it opens the login page, and never resolves.
 * @returns {Promise<string>}
 */
export async function logIn() {
  for (;;) {
    try {
      const response = await fetch("/account/session", { signal: AbortSignal.timeout(TIMEOUT_MS) });
      if (response.ok) return /** @type {{token: string}} */ (await response.json()).token;
      if (response.status === 401) break;
    } catch {
      // The server is unreachable.
    }
    await new Promise((resolve) => { setTimeout(resolve, RETRY_MS); });
  }
  // A login clears the browser's storage, so the address must travel in the URL.
  location.replace(location.hash ? `/login?${new URLSearchParams({ next: `/app${location.hash}` })}` : "/login");
  return new Promise(() => {});
}

/**
 * Ends this browser's login. If the server has ended it already, the page reloads: after a password change in another
 * tab, the cookie holds a new token.
 * @param {string} [why] set if the server has rejected the token
 */
export function logOut(why) {
  if (isLeaving) return;
  isLeaving = true;
  sessionStorage.clear();
  if (why) {
    location.reload();
    return;
  }
  const form = Object.assign(document.createElement("form"), { method: "post", action: "/logout" });
  document.body.append(form);
  form.submit();
}

export function openSettings() {
  location.assign("/account");
}
