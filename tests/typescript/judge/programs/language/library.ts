export enum Role { Customer = "customer", Agent = "agent" }
export const enum Level { Low, High }
export const PREFIX = "is-";
export const most = 7;
