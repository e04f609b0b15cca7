// An OpenID provider. Prints its address, and serves until its standard input ends.
// Usage: oidc_provider.cjs CLIENT_SECRET REDIRECT_URI...

const { once } = require("node:events");
const http = require("node:http");

const [secret, ...redirects] = process.argv.slice(2);
const FORM = "<!doctype html><h1>Provider</h1><form><input name=subject><button>Sign in</button></form>";
/** How these subjects differ from everyone else, who has a verified address at example.org and no group. */
const CLAIMS = {
  ada: { groups: ["ops"] },
  reader: { groups: ["readers"] },
  namesake: { email: "ada@example.org", preferred_username: "ada" },
  unverified: { email_verified: false },
  outsider: { email: "outsider@example.com" },
};

function findAccount(_, sub) {
  const usual = { sub, name: `<b>${sub}</b>`, preferred_username: sub, email: `${sub}@example.org`, email_verified: true };
  return { accountId: sub, claims: () => ({ ...usual, ...CLAIMS[sub] }) };
}

/** The login page. It asks for no password, and an empty subject declines. */
async function interact(provider, request, response) {
  const accountId = new URL(request.url, provider.issuer).searchParams.get("subject");
  if (accountId === null) return response.setHeader("Content-Type", "text/html").end(FORM);
  if (accountId === "") return provider.interactionFinished(request, response, { error: "access_denied" });

  const grant = new provider.Grant({ accountId, clientId: "seawall" });
  grant.addOIDCScope("openid profile email");
  return provider.interactionFinished(request, response, { login: { accountId }, consent: { grantId: await grant.save() } });
}

async function main() {
  // Its advice for production.
  console.info = console.warn = () => {};
  const { default: Provider } = await import(require.resolve("oidc-provider"));
  const server = http.createServer().listen(0, "127.0.0.1");
  await once(server, "listening");

  const address = `127.0.0.1:${server.address().port}`;
  const provider = new Provider(`http://${address}`, {
    clients: [{ client_id: "seawall", client_secret: secret, redirect_uris: redirects }],
    claims: { profile: ["name", "preferred_username", "groups"], email: ["email", "email_verified"] },
    features: { devInteractions: { enabled: false } },
    pkce: { required: () => true },
    renderError: (context, error) => void (context.body = error),
    findAccount,
  });
  const serve = provider.callback();
  server.on("request", (request, response) =>
    request.url.startsWith("/interaction/") ? interact(provider, request, response) : serve(request, response),
  );

  process.stdin.resume().on("end", () => process.exit());
  console.log(address);
}

main();
