/**
 * The fields that Stripe's types require and the fake does not simulate, with the values of an object that does not use
 * them. Code that reads one gets what Stripe would send, not `undefined`.
 */

const nulls = (names: string): Record<string, null> => Object.fromEntries(names.split(' ').map((name) => [name, null]))

const ISSUER = { type: 'self' }

const UNUSED_FIELDS: Readonly<Record<string, object>> = {
  payment_intent: nulls(
    'application application_fee_amount customer_account managed_payments on_behalf_of payment_record processing ' +
      'payment_method_configuration_details review shipping source statement_descriptor_suffix transfer_group',
  ),
  payment_method: {
    billing_details: nulls('address email name phone tax_id'),
    customer: null,
    customer_account: null,
    livemode: false,
    metadata: {},
  },
  confirmation_token: {
    ...nulls(
      'expires_at metadata payment_intent payment_method_options payment_method_preview return_url ' +
        'setup_future_usage setup_intent shipping',
    ),
    livemode: false,
    use_stripe_sdk: true,
  },
  customer: {
    ...nulls('default_source description shipping'),
    balance: 0,
    invoice_settings: nulls('custom_fields default_payment_method footer rendering_options'),
    livemode: false,
  },
  'checkout.session': {
    ...nulls(
      'adaptive_pricing after_expiration allowed_payment_method_types billing_address_collection consent discounts ' +
        'collected_information consent_collection currency_conversion customer_account customer_details locale ' +
        'integration_identifier invoice_creation managed_payments origin_context payment_link permissions ' +
        'payment_method_collection payment_method_configuration_details payment_method_options recovered_from ' +
        'saved_payment_method_options setup_intent shipping_address_collection shipping_cost submit_type wallet_options',
    ),
    automatic_tax: { enabled: false, ...nulls('liability provider status') },
    custom_fields: [],
    custom_text: nulls('after_submit shipping_address submit terms_of_service_acceptance'),
    payment_method_types: ['card'],
    shipping_options: [],
  },
  refund: nulls(
    'application balance_transaction customer customer_account payment_method receipt_number source_transfer_reversal ' +
      'transfer_reversal',
  ),
  dispute: {
    balance_transactions: [],
    enhanced_eligibility_types: [],
    evidence: {
      ...nulls(
        'access_activity_log appeal billing_address cancellation_policy cancellation_policy_disclosure cancellation_rebuttal ' +
          'customer_communication customer_email_address customer_name customer_purchase_ip customer_signature ' +
          'duplicate_charge_documentation duplicate_charge_explanation duplicate_charge_id product_description receipt ' +
          'refund_policy refund_policy_disclosure refund_refusal_explanation service_date service_documentation ' +
          'shipping_address shipping_carrier shipping_date shipping_documentation shipping_tracking_number ' +
          'uncategorized_file uncategorized_text',
      ),
      enhanced_evidence: {},
    },
    evidence_details: {
      due_by: null,
      enhanced_eligibility: {},
      has_evidence: false,
      past_due: false,
      submission_count: 0,
      submission_method: 'not_submitted',
    },
    intended_submission_method: null,
    is_charge_refundable: false,
    livemode: false,
  },
  subscription: {
    ...nulls(
      'application application_fee_percent billing_cycle_anchor_config billing_thresholds customer_account ' +
        'cancellation_details days_until_due default_payment_method default_source description managed_payments ' +
        'next_pending_invoice_item_invoice on_behalf_of pause_collection payment_settings pending_setup_intent ' +
        'pending_invoice_item_interval pending_update schedule test_clock transfer_data trial_settings',
    ),
    automatic_tax: { enabled: false, ...nulls('disabled_reason liability') },
    billing_mode: { flexible: null, type: 'flexible' },
    billing_schedules: [],
    collection_method: 'charge_automatically',
    discounts: [],
    invoice_settings: { ...nulls('account_tax_ids custom_fields description footer'), issuer: ISSUER },
    livemode: false,
  },
  subscription_item: { ...nulls('billing_thresholds current_trial'), discounts: [], metadata: {}, tax_rates: [] },
  price: {
    ...nulls('custom_unit_amount lookup_key nickname tiers_mode transform_quantity'),
    active: true,
    billing_scheme: 'per_unit',
    livemode: false,
    metadata: {},
    tax_behavior: 'unspecified',
  },
  product: {
    ...nulls('description package_dimensions shippable url'),
    active: true,
    images: [],
    livemode: false,
    marketing_features: [],
    metadata: {},
    type: 'service',
  },
  plan: {
    ...nulls('nickname tiers_mode transform_usage'),
    active: true,
    billing_scheme: 'per_unit',
    livemode: false,
    metadata: {},
  },
  line_item: {
    discount_amounts: [],
    discounts: [],
    livemode: false,
    pretax_credit_amounts: [],
    taxes: [],
  },
  'billing_portal.session': {
    ...nulls('customer_account flow locale on_behalf_of'),
    configuration: 'bpc_default',
    livemode: false,
  },
  invoice: {
    ...nulls(
      'account_country account_name account_tax_ids application automatically_finalizes_at custom_fields description ' +
        'customer_account customer_address customer_email customer_name customer_phone customer_shipping due_date ' +
        'customer_tax_exempt default_payment_method default_source effective_at footer from_invoice ' +
        'last_finalization_error latest_revision next_payment_attempt number on_behalf_of receipt_number rendering ' +
        'shipping_cost shipping_details statement_descriptor subtotal_excluding_tax test_clock total_discount_amounts ' +
        'total_excluding_tax total_pretax_credit_amounts total_taxes webhooks_delivered_at',
    ),
    amount_overpaid: 0,
    amount_shipping: 0,
    attempt_count: 1,
    attempted: true,
    automatic_tax: { enabled: false, ...nulls('disabled_reason liability provider status') },
    collection_method: 'charge_automatically',
    default_tax_rates: [],
    discounts: [],
    issuer: ISSUER,
    livemode: false,
    metadata: {},
    payment_settings: nulls('default_mandate payment_method_options payment_method_types'),
    post_payment_credit_notes_amount: 0,
    pre_payment_credit_notes_amount: 0,
  },
}

export function withRequiredFields<T extends { readonly object: string }>(simulated: T): T {
  return { ...UNUSED_FIELDS[simulated.object], ...simulated }
}
