const gt = (a, b) => a > b;
const lt = (a, b) => a < b;
module.exports = { gt, lt };
