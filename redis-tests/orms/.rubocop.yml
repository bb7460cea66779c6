inherit_from: ../clients/applications/ruby/.rubocop.yml

# The models only declare their associations.
Style/Documentation:
  Enabled: false
