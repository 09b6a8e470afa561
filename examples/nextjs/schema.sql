-- The tables of lib/db.ts. billonce creates its own, in the schema `billonce`.
CREATE TABLE users (
  id uuid PRIMARY KEY DEFAULT gen_random_uuid(),
  name text NOT NULL UNIQUE,
  customer text UNIQUE,
  created_at timestamptz NOT NULL DEFAULT now()
);
CREATE TABLE subscriptions (
  id text PRIMARY KEY,
  customer text NOT NULL,
  price text,
  status text NOT NULL,
  is_active boolean NOT NULL,
  period_end timestamptz NOT NULL,
  cancel_at timestamptz
);
CREATE INDEX subscriptions_customer ON subscriptions (customer);
