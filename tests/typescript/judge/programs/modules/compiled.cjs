var exports = exports || {};
exports.__esModule = true;
exports.default = "set process.env.NODE_ENV first";
exports.modes = [((process) => process.env.NODE_ENV)({ env: {} }), globalThis.process?.env.NODE_ENV === "test"];
