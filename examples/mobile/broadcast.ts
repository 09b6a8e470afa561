/** Notifies the app's other tabs of changes by a tab or the service worker. */
const channel = new BroadcastChannel('rounds')

export function broadcastChange(): void {
  channel.postMessage('changed')
}

export function onBroadcast(listener: () => void): void {
  channel.addEventListener('message', listener)
}
