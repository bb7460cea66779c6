export function log(message: string): void {
  console.warn(`forebay: ${message}`);
}
