/** Draws docs/images/bench-herd.svg from the latest results of the `herd` benchmark on this machine. */
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { parse, View } from 'vega'
import type { Config, Spec } from 'vega'
import { RESULTS } from './report.ts'

const IMAGES = join(import.meta.dirname, '../docs/images')
/** A colour-blind-safe palette. The first colour is for billonce. */
const COLORS = ['#0b6bcb', '#d9480f', '#868e96', '#b08900']
const FONT = 'system-ui, sans-serif'
const SHOWN_SECONDS = 300
/** The bottom of the logarithmic scale. */
const MIN_LOAD = 0.5

interface HerdDetails {
  readonly results: readonly {
    readonly name: string
    readonly scenarios: readonly {
      readonly scenario: string
      readonly seeds: readonly { readonly load: readonly number[] }[]
    }[]
  }[]
}

function readDetails(): HerdDetails {
  const file = join(RESULTS, 'herd.json')
  if (!existsSync(file)) throw new Error('There are no results of `herd`: run `./dev bench herd` first.')
  return (JSON.parse(readFileSync(file, 'utf8')) as { details: HerdDetails }).details
}

async function draw(spec: Spec): Promise<void> {
  const config: Config = {
    title: {
      font: FONT,
      anchor: 'start',
      fontSize: 15,
      subtitleFont: FONT,
      subtitleFontSize: 12,
      subtitleColor: '#495057',
      offset: 16,
    },
    axis: {
      labelFont: FONT,
      labelFontSize: 12,
      titleFont: FONT,
      titleFontWeight: 'normal',
      titleFontSize: 12,
      gridColor: '#e9ecef',
      domain: false,
      ticks: false,
      labelPadding: 6,
      titlePadding: 8,
    },
    legend: { labelFont: FONT, labelFontSize: 12, symbolStrokeWidth: 3, symbolType: 'stroke' },
  }
  const view = new View(parse({ background: 'white', padding: 16, ...spec }, config), { renderer: 'none' })
  const file = 'bench-herd.svg'
  writeFileSync(join(IMAGES, file), `${await view.toSVG()}\n`)
  view.finalize()
  console.log(`docs/images/${file}`)
}

/** Scenario B: the requests per second that reach a server after a one-minute outage. */
async function drawHerd(): Promise<void> {
  const { results } = readDetails()
  const shown = results.filter(({ name }) => !name.startsWith('billonce, base'))
  const formatLegend = (name: string): string => (name.endsWith('given up') ? `${name}: nearly all are lost` : name)
  const values = shown.flatMap(({ name, scenarios }) =>
    (scenarios.find(({ scenario }) => scenario === 'B')?.seeds[0]?.load ?? [])
      .slice(0, SHOWN_SECONDS)
      .map((load, second) => ({ policy: formatLegend(name), second, load: Math.max(load, MIN_LOAD) })),
  )
  await draw({
    title: {
      text: 'Server load after an outage',
      subtitle: 'Simulation of 10,000 clients after a one-minute outage',
    },
    width: 640,
    height: 280,
    data: [{ name: 'table', values }],
    scales: [
      { name: 'x', type: 'linear', domain: [0, SHOWN_SECONDS], range: 'width' },
      { name: 'y', type: 'log', domain: [MIN_LOAD, 25], range: 'height' },
      { name: 'color', type: 'ordinal', domain: shown.map(({ name }) => formatLegend(name)), range: COLORS },
    ],
    axes: [
      {
        orient: 'left',
        scale: 'y',
        values: [0.5, 1, 2, 5, 10, 20],
        grid: true,
        title: 'requests / capacity',
        format: '~g',
      },
      { orient: 'bottom', scale: 'x', title: 'seconds after the outage' },
    ],
    legends: [{ stroke: 'color', orient: 'bottom', direction: 'horizontal', columns: 2, offset: 12, labelLimit: 0 }],
    marks: [
      {
        type: 'group',
        from: { facet: { name: 'policies', data: 'table', groupby: 'policy' } },
        marks: [
          {
            type: 'line',
            from: { data: 'policies' },
            encode: {
              enter: {
                x: { scale: 'x', field: 'second' },
                y: { scale: 'y', field: 'load' },
                stroke: { scale: 'color', field: 'policy' },
                strokeWidth: { value: 2 },
              },
            },
          },
        ],
      },
      {
        type: 'rule',
        encode: {
          enter: {
            x: { value: 0 },
            x2: { signal: 'width' },
            y: { scale: 'y', value: 1 },
            stroke: { value: '#212529' },
            strokeDash: { value: [4, 4] },
          },
        },
      },
    ],
  })
}

await drawHerd()
