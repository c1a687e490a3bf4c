// The globals that a service has in common with browsers.

export * from "./clone";
export * from "./console";
export * from "./large";
export * from "./messages";
export * from "./text";
export * from "./url";
