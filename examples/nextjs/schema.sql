-- The tables of lib/db.ts. billonce creates its own, in the schema `billonce`.
CREATE TABLE users (
  id uuid PRIMARY KEY DEFAULT gen_random_uuid(),
  name text NOT NULL UNIQUE,
  customer text UNIQUE,
  created_at timestamptz NOT NULL DEFAULT now()
);
CREATE TABLE plans (id text NOT NULL, customer text NOT NULL);
CREATE INDEX plans_customer ON plans (customer);
CREATE TABLE ended_plans (id text NOT NULL);
CREATE INDEX ended_plans_id ON ended_plans (id);
