name: Feature or provider
description: You need something that billonce does not do.
labels: [enhancement]
body:
  - type: textarea
    id: need
    attributes:
      label: What do you want to do, and how do you do it today?
    validations:
      required: true
  - type: input
    id: provider
    attributes:
      label: The provider's documentation
      description: For a new provider, link to its page about idempotency keys or duplicates.
