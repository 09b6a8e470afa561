export function Header({ name }: { name?: string }) {
  return (
    <header>
      <a href="/" className="brand">
        <svg viewBox="0 0 24 24" aria-hidden="true">
          <rect width="24" height="24" rx="7" />
          <path d="M8 16l8-8M9.5 8H16v6.5" />
        </svg>
        Launchnote
      </a>
      {name !== undefined && (
        <p className="muted">
          Signed in as <bdi>{name}</bdi> · <a href="/sign-in">Switch</a>
        </p>
      )}
    </header>
  )
}
