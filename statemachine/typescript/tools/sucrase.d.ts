// The part of sucrase that strip.js uses, so that the type checker needs no installed packages.
declare module "sucrase" {
  export function transform(
    source: string,
    options: { transforms: string[]; disableESTransforms: boolean },
  ): { code: string };
}
