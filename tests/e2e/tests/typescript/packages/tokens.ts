// The code of docs/guide/tokens.md.
import { SignJWT, errors, exportJWK, generateKeyPair, jwtVerify } from "jose";
import { query, refuse, request, sql, t, webhook } from "replicator";

function key(name: string) {
  const jwk = sql`select jwk from signing_key where name = ${name}`.first(t.string);
  return JSON.parse(jwk ?? refuse(`there is no ${name} key yet`));
}

async function customerOf(token: string) {
  try {
    const { payload } = await jwtVerify(token, key("partner"), { algorithms: ["ES256"], audience: "shop" });
    return payload.sub ?? refuse("this token names no customer");
  } catch (error) {
    if (error instanceof errors.JOSEError) refuse("this token is invalid or has expired");
    throw error;
  }
}

const redeem = request({ token: t.string }, t.string, async (cx, { token }) => `Welcome, ${await customerOf(token)}`);

const make_key = request({}, async () => {
  const { privateKey } = await generateKeyPair("ES256", { extractable: true });
  sql`insert or ignore into signing_key values ('own', ${JSON.stringify(await exportJWK(privateKey))})`.run();
});

const ticket = request({}, t.string, async (cx) => {
  const user = cx.user ?? refuse("log in first");
  const claims = new SignJWT().setSubject(user).setAudience("shop").setExpirationTime("1h");
  return claims.setProtectedHeader({ alg: "ES256" }).sign(key("own"));
});

const public_key = query({}, t.json, () => {
  const { kty, crv, x, y } = key("own");
  return { kty, crv, x, y };
});

const link = webhook(async (cx, hook) => Response.json([await customerOf(hook.text())], { status: 201 }), {
  unsigned: true,
});
const closed = webhook(() => refuse(Response.json("no")));

export const methods = { redeem, make_key, ticket, public_key };
export const webhooks = { link, closed };
