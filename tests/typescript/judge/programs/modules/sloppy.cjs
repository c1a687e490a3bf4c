#!/usr/bin/env node
const isExports = this === exports;

module.exports = function () {
  const frozen = Object.freeze({ a: 1 });
  frozen.a = 2;
  try {
    return require("./missing.cjs");
  } catch ({ code }) {
    return [isExports, this === globalThis, frozen, code, require(`./prices.json`).basic];
  }
};
