// The judge copies the files of this folder beside the `main.ts` of a program.

import { serve } from "./judge-service";
import * as program from "./main";

export default serve(program);
