// The parts of the packages that this project uses, so that its type check need not install Strapi.

declare module "@strapi/strapi" {
  export interface Row {
    id: number;
    documentId: string;
    [attribute: string]: unknown;
  }
  export interface Strapi {
    load(): Promise<Strapi>;
    start(): Promise<Strapi>;
    contentTypes: Record<string, unknown>;
    documents(type: string): { create(options: { data: object; status: string }): Promise<Row> };
    service(name: string): { issue(payload: object, options: object): string };
    db: { query(type: string): Record<"findOne" | "create", (options: object) => Promise<Row>> };
  }
  export function createStrapi(): Strapi;
}
