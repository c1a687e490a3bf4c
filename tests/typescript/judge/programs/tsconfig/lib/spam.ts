import { rules } from "./rules";

export type Spam = string;
rules.push("spam");
