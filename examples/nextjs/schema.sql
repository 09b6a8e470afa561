-- The tables of lib/db.ts. billonce creates its own, in the schema `billonce`.
CREATE TABLE users (
  id uuid PRIMARY KEY DEFAULT gen_random_uuid(),
  name text NOT NULL UNIQUE,
  customer text NOT NULL,
  created_at timestamptz NOT NULL DEFAULT now()
);
CREATE TABLE purchases (id text PRIMARY KEY, user_id text NOT NULL, subscription text);
CREATE INDEX purchases_user_id ON purchases (user_id);
CREATE TABLE ended_subscriptions (id text PRIMARY KEY);
