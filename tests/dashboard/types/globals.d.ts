// The types that the comments of cmd/dashboard use.

import type { components, paths } from "./openapi";
import type { Column } from "./page/parts/table.js";

type JsonOf<Operation> = Operation extends { responses: { 200: { content: { "application/json": infer Json } } } }
  ? Json
  : never;

declare global {
  const uPlot: typeof import("uplot");

  type Schema<Name extends keyof components["schemas"]> = components["schemas"][Name];
  /** A route, without /api/v1. */
  type Path = { [Full in keyof paths]: Full extends `/api/v1${infer Rest}` ? Rest : never }[keyof paths];
  type Reply<P extends Path, Method extends "get" | "post" | "put" | "patch" | "delete" = "get"> = JsonOf<
    paths[`/api/v1${P}`][Method]
  >;
  type Columns<Row> = Column<Row>[];
  type Query = Record<string, string | number | boolean | null | undefined>;
  /** A point of some curves, at a time in milliseconds. */
  type Point = { ms: number; [curve: string]: number };
}
