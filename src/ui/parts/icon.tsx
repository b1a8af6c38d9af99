/** Line icons on a 20 by 20 grid. They repeat the text beside them, so screen readers skip them. */
const circle = 'M10 2.5a7.5 7.5 0 1 0 0 15 7.5 7.5 0 0 0 0-15z'
const paths = {
  good: `${circle}M6.8 10.2l2.2 2.2 4.2-4.6`,
  warn: 'M10 3l7.5 13.5h-15zM10 8.5v3M10 14v.01',
  bad: `${circle}M7.5 7.5l5 5M12.5 7.5l-5 5`,
  neutral: `${circle}M7 10h6`,
  info: `${circle}M10 9.5v4M10 6.6v.01`,
  overview: 'M2.5 10.5h3L8 4l4 12 2.5-5.5h3',
  services: 'M10 2.5l6.5 3.7v7.6L10 17.5l-6.5-3.7V6.2zM3.5 6.2L10 10l6.5-3.8M10 10v7.5',
  mesh: 'M2.5 8h4v4h-4zM13.5 3h4v4h-4zM13.5 13h4v4h-4zM6.5 9l7-4M6.5 11l7 4',
  audit: `${circle}M10 6v4l2.6 1.8`,
  gateways: 'M8 6V3h8.5v14H8v-3M2.5 10h10M9.8 7.3l2.7 2.7-2.7 2.7',
  nodes: 'M3 3.5h14v5H3zM3 11.5h14v5H3zM6 6h.01M6 14h.01',
  peers: 'M4.5 7a3 3 0 1 0 0 6 3 3 0 0 0 0-6zM15.5 7a3 3 0 1 0 0 6 3 3 0 0 0 0-6zM7.5 10h5',
  intentions: 'M10 2.5l6 2.2v5c0 3.8-2.4 6.4-6 7.8-3.6-1.4-6-4-6-7.8v-5zM7.5 10l1.8 1.8 3.2-3.6',
  why: `${circle}M7.9 8a2.1 2.1 0 1 1 3.1 1.8c-.6.4-1 .7-1 1.4M10 13.8v.01`,
  config: 'M3 6h14M3 14h14M7.5 3.5v5M12.5 11.5v5',
  folder: 'M2.5 4.5h5l2 2h8v9.5h-15z',
  file: 'M5 2.5h6.5L15.5 6.5v11H5zM11 2.5V7h4.5',
  access: 'M4.5 9h11v8h-11zM7 9V6a3 3 0 0 1 6 0v3',
  arrow: 'M3.5 10h13M12 5.5l4.5 4.5-4.5 4.5',
  up: 'M10 16V4M5.5 8.5L10 4l4.5 4.5',
  close: 'M5 5l10 10M15 5L5 15',
  menu: 'M3 5.5h14M3 10h14M3 14.5h14',
}
export type IconName = keyof typeof paths

export function Icon({ name }: { name: IconName }) {
  return (
    <svg class="icon" viewBox="0 0 20 20" aria-hidden="true">
      <path d={paths[name]} />
    </svg>
  )
}
