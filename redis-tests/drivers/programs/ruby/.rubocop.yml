inherit_from: ../../../orms/.rubocop.yml
