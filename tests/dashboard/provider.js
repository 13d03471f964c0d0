// A real OpenID provider, with a plain form in place of a company's.

import { generateKeyPairSync } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import Provider from "oidc-provider";

export const CLIENT = { client_id: "dashboard", client_secret: "a secret+with/signs:that need encoding" };
const GROUPS = { ann: ["staff", "acme-support"], root: ["platform"], visitor: ["staff"] };

/** @param {Provider} provider @returns {import("node:http").RequestListener} */
const signInPage = (provider) => async (request, response) => {
  const accountId = new URL(request.url ?? "", provider.issuer).searchParams.get("name");
  if (!accountId) {
    response.setHeader("Content-Type", "text/html");
    return void response.end('<link rel="icon" href="data:,"><form><label>Name <input name="name"></label></form>');
  }
  const grant = new provider.Grant({ accountId, clientId: CLIENT.client_id });
  grant.addOIDCScope("openid profile email");
  await provider.interactionFinished(request, response, {
    login: { accountId },
    consent: { grantId: await grant.save() },
  });
};

/** Listens at once, because the nodes need its address before it can know theirs. */
export async function startProvider() {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  // With a port, and a slash at its end.
  const issuer = `http://127.0.0.1:${/** @type {import("node:net").AddressInfo} */ (server.address()).port}/`;
  const register = (/** @type {string[]} */ redirect_uris) => {
    const provider = new Provider(issuer, {
      clients: [{ ...CLIENT, redirect_uris }],
      jwks: { keys: [generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey.export({ format: "jwk" })] },
      cookies: { keys: ["a key for cookies"] },
      claims: { email: ["email", "email_verified"], profile: ["groups"] },
      features: { devInteractions: { enabled: false } },
      ttl: { AccessToken: 60, Grant: 600, IdToken: 60, Interaction: 600, Session: 600 },
      findAccount: (_, sub) => ({
        accountId: sub,
        claims: () => ({ sub, email: `${sub}@example.com`, email_verified: true, groups: GROUPS[sub] }),
      }),
    });
    const [page, rest] = [signInPage(provider), provider.callback()];
    server.on("request", (request, response) =>
      (request.url?.startsWith("/interaction/") ? page : rest)(request, response),
    );
  };
  return { issuer, register, stop: () => server.close().closeAllConnections() };
}
