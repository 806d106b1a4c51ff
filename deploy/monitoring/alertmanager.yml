# A sample for Alertmanager. An alert about a keyspace has the label `owner`, which is the keyspace's --owner.
# Alerts about nodes and zones, and those of keyspaces without a route, go to the operators.
route:
  receiver: operators
  group_by: [job, alertname, owner]
  group_wait: 30s
  group_interval: 5m
  routes:
    - matchers: ['owner="shop@example.com"', 'severity="critical"']
      receiver: shop-pager
      continue: true
    - matchers: ['owner="shop@example.com"']
      receiver: shop
      continue: true
    - matchers: ['severity="critical"']
      receiver: operators-pager

inhibit_rules:
  - source_matchers: [alertname="HoldfastZoneLost"]
    target_matchers: [alertname="HoldfastNodeDown"]
    equal: [job, member_zone]
  - source_matchers: [alertname="HoldfastKeyspaceDown"]
    target_matchers: [alertname="HoldfastKeyspaceAtRisk"]
    equal: [job, keyspace]

receivers:
  - name: operators
    webhook_configs:
      - url: https://chat.example.com/hooks/operators
  - name: operators-pager
    pagerduty_configs:
      - routing_key: the-key-of-the-operators
        description: '{{ (index .Alerts 0).Annotations.summary }}'
        links:
          - href: '{{ .CommonAnnotations.runbook_url }}'
            text: Runbook
  - name: shop
    webhook_configs:
      - url: https://chat.example.com/hooks/shop
  - name: shop-pager
    pagerduty_configs:
      - routing_key: the-key-of-the-shop-team
        description: '{{ (index .Alerts 0).Annotations.summary }}'
        links:
          - href: '{{ .CommonAnnotations.runbook_url }}'
            text: Runbook
