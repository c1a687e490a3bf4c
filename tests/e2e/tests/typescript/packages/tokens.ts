// The code of docs/guide/tokens.md.
import { SignJWT, errors, exportJWK, generateKeyPair, jwtVerify } from "jose";
import { query, refuse, request, sql, t, webhook } from "replicator";

const key = (name: string) => JSON.parse(sql`select jwk from signing_key where name = ${name}`.one(t.string));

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

const ticket = request({}, t.string, async (cx) => {
  const user = cx.user ?? refuse("log in first");
  if (!sql`select 1 from signing_key where name = 'own'`.first(t.int)) {
    const { privateKey } = await generateKeyPair("ES256", { extractable: true });
    sql`insert into signing_key values ('own', ${JSON.stringify(await exportJWK(privateKey))})`.run();
  }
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

export const methods = { redeem, ticket, public_key };
export const webhooks = { link };
