// Tokens for bob that Node.js has signed, with keys that it has generated for these tests.

export const SIGNED = {
  HS256: {
    key: {
      kty: "oct",
      k: "ksKs4ViWSqeKx__Wy1UBx08KoubAOhX30XYIiOjBz54",
    },
    token: "eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiJib2IifQ.iLWhUVBUzAX09iIjBXMz6HdIk2RPzWiKgQzegCR_RoE",
  },
  HS512: {
    key: {
      kty: "oct",
      k: "1o99Dw7-CE6x0J93b2616__jlTpd-XxYlm83pY2Qmtba2tjnF8ZlYsmrmpHccEii6HkRSIUEFn8Dx9I2JwUajg",
    },
    token:
      "eyJhbGciOiJIUzUxMiJ9.eyJzdWIiOiJib2IifQ.bt2aS-CyMZ2ggR_rSLsyeSOcwAjtWVi_tSy0Bcq9EzeEIiKU_Q-CAoJdxC7C0MlHxaPHbp9LQXBRuPi2VMwpyg",
  },
  RS256: {
    key: {
      kty: "RSA",
      n: "iHENS5ryA5NB2J4Kv1YmsU1XAkRyw77pNZo_c9ffAWjc1grzD7kLYKpionF6u4UymfhmB-zVDeVvr6gTgmgn_1aTwMunw8Xgco_8NvAir2iP4mwTp5FzsW7rgbSyjJmXokYOhnAvkwSGk_m8vBGlTtreqxX0LJ1Xva1wRNaU8EZOoPERoesgHLiBEsZYBAERSqfd-ET2DnqZrKuAiWrN3Vwp3u8Se-OOow5WarWK9wNr5OmoqJAQdwar81NFPbfVfvxFynglfwixUyhWk2yzH-26P8HEcsbEAfQGAl6yMNN4Jq5VoReCX0euc1YzMowyQ5-g4YbjANYEpjkC9zpcsw",
      e: "AQAB",
    },
    token:
      "eyJhbGciOiJSUzI1NiJ9.eyJzdWIiOiJib2IifQ.eHx7ucxXJPQtyOmOnUJkDY_q2V2omYG0LjlmeIm7Hz20iNpaMTsO7CO55509XukAoUynqN6XRuyEUHxJJuXtwGmd9qjcKSjOygBvLOZlwTBCGUyN_SbSNWM33JZ3ajBRSgdAS8gbvlahPPfAGzbehivw9a4C5Ar83-V6Skw5LjuD8NqrSwfjZA6VZDeGS_JRlAM6thjKUruD7o-hY8-ShjdjfJ_oJlexoadqsUL7vTkXLfjW_4HoSmftBIUt2xWl25SsCv14A7tT52c5hZTWE7SBPTN4cLH-5rFtuqfgb0FslqZUCSJGZcBwRTC09U1MF0Kgxw_1bGbggrwPFXFZxQ",
  },
  PS384: {
    key: {
      kty: "RSA",
      n: "t8IjtYL4zBIMbF2e7ghpjyy1g4DBz7GEkFONLjzATm_cOvrwg00V9vJFzDQ9XUkVeXH9UCBFJgopiVLcZcyoMPMUEGmZNbSCbIKRV0IA2deW07tirzU4dATPGWPFC5JNe0aY67H4LLZ6Dfr8iJ9FazocsPqwN_PtsG6X8tyVbjMFpoWa3BA3ho8GQ3ZVegcu6GILeFuXBxTGMTU-LAHdpKhw0YWDSveGS4dJWyzxkHCEtiYPxEGheTHgadZVDV3TbCWq5OCHcdjRTT-LMQh_-a6CfgdyVoo_dR16Qz2VEgCgMUU9rS9tXbJTPC2hXKKMyl97bMTcGnimuzxU58bjkw",
      e: "AQAB",
    },
    token:
      "eyJhbGciOiJQUzM4NCJ9.eyJzdWIiOiJib2IifQ.THilMJJMOG-vsZ7IB5eEYQJ4b-0bxdguWp79EHHW-YSdbEf-GP9xLqHb4Pi_DtCpWbn3XzbGxwtFPVYMcqJoN2lYpobq-fhIqH4uQowtwg-xbkcUAcUuIGc2juJW8IbCm6gVO_fNHWUQKn-Y-S4JtXHOxQ31rJS3Q2tdGi_bULwMvLZGRjs_miy7xd466r_xgi6uzE1hfG7XPuWLgMAjNdkok8YrX7GLdVCnbZM18AMNTr2BwY5K-6NxtCaDxlFrdOuQeW6yhcLkq95PKWE2-rkdNSk0yxA_4wUwvKhoS3WcbF-qWyih2QFw_DxCd4gY_RUfk4C4kYlUlCqdPoqB2g",
  },
  ES256: {
    key: {
      kty: "EC",
      x: "mpGoA08s_OZwv9DjAbNCJL_FJzW-rXzZRsHdC0zxEzQ",
      y: "W1cCYtC4fOnKLGZVymDjhlrQ9hRXg8Vq_6cuaw_rpTM",
      crv: "P-256",
      d: "X_M9IZMujTX5jw4_gMcioZ9_Qj6LX2DP61FykCTG0_g",
    },
    token:
      "eyJhbGciOiJFUzI1NiJ9.eyJzdWIiOiJib2IifQ.6mOIYwiWIRhA4xLxzCOFAgNhrkothxgP1miNbtipOVjna24UMQ6OXg8i2dP_XxsjvO6b_YCouf0MUcBZ5uyIag",
  },
  ES384: {
    key: {
      kty: "EC",
      x: "2dobs6R727Ue4hx_Ql4A90UZdExDB0GclgZgNQc6y6rYjUGZ0s1SvNT9Sj7dEmxJ",
      y: "9wIJvsQ0ayeAtZ0vcB4uWTuXDpuVgUwDFDRJU7GN7oVeHdP_4L-WwTultHQuQEY2",
      crv: "P-384",
      d: "WAfL1Aa7C9QAuUrqJpZyUHHYBEk_byCJmtBPlo-_4kF_uQHmfTl9oYmL_TGgb51w",
    },
    token:
      "eyJhbGciOiJFUzM4NCJ9.eyJzdWIiOiJib2IifQ.T9M3s-W9PBRLqWRr4jOpanQwxBSQh7V7OSQqOwEi1yBzeiaCd3FosyToCMdCR_Z06UOyAZqmx6WL-S16L-IodH0ruzOX-_aDIKJ4JGhaqh-pXkMq22YBupbHLF3gDzQ4",
  },
  EdDSA: {
    key: {
      kty: "OKP",
      crv: "Ed25519",
      x: "dyOo-lliqNy0MauA-H30uDwBJlkn71Rnc8LeCqhB4-0",
      d: "-E6jNwXlDGP3FVR50jfAt68uJ3OVZ6kTx__o2CYjY5Q",
    },
    token:
      "eyJhbGciOiJFZERTQSJ9.eyJzdWIiOiJib2IifQ.68xdqOeIb6akdnID2IdWlWKSJGQLhMYEDPgLFjGcyn45v5H5pEJy8C5AmT3C0Q4vheUYWOwj9smSHL5kHGDzDw",
  },
};
