import type { NextConfig } from 'next'

export default {
  // With either of these two, `next dev` writes an AGENTS.md.
  agentRules: false,
  experimental: { agentUpgrade: false },
  turbopack: { root: import.meta.dirname }, // not the repository around this example
} satisfies NextConfig
