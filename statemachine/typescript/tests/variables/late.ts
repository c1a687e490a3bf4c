export const importedAt = Date.now();
