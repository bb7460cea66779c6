origin: { secret: shop }
settings: { queries: true }
sidecar:
  origin: postgres://db/shop
  extraEnv: [{ name: FOREBAY_LOCAL_MEMORY, value: 128mb }]
application: { image: registry.example.com/shop:1, command: [shop, serve] }
