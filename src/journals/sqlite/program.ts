/**
 * The worker's code. In the sources this is a file URL. The build replaces it with the bundled code as a string
 * (scripts/bundle-thread.mjs), so that the worker survives bundling of the application.
 */
export const program: URL | string = new URL('./thread.ts', import.meta.url)
