let total = 0;

/** @param {number} number */
exports.count = (number) => (total += number);
