variable "right" {
  default = "read"
}

resource "consul_key_prefix" "shop" {
  path_prefix = "shop/"
  subkeys     = { "limit" = "20", "secret/password" = "example" }
}

resource "consul_node" "database" {
  name    = "database"
  address = "127.0.0.2"
}

resource "consul_service" "database" {
  name = "database"
  node = consul_node.database.name
  port = 5432
}

resource "consul_prepared_query" "database" {
  name    = "database"
  service = consul_service.database.name
}

resource "consul_acl_policy" "shop" {
  name  = "shop"
  rules = <<-RULES
    key_prefix "shop/" { policy = "${var.right}" }
    key_prefix "shop/secret/" { policy = "deny" }
  RULES
}

resource "consul_acl_role" "shop" {
  name     = "shop"
  policies = [consul_acl_policy.shop.id]
  service_identities {
    service_name = "shop"
  }
}

resource "consul_acl_token" "shop" {
  roles           = [consul_acl_role.shop.name]
  expiration_time = timeadd(timestamp(), "1h")
  lifecycle {
    ignore_changes = [expiration_time]
  }
}

resource "consul_acl_token_policy_attachment" "anonymous" {
  token_id = "00000000-0000-0000-0000-000000000002"
  policy   = consul_acl_policy.shop.name
}

resource "consul_acl_auth_method" "builds" {
  name          = "builds"
  type          = "jwt"
  max_token_ttl = "5m"
  config_json = jsonencode({
    JWTValidationPubKeys = [file("issuer.pem")]
    ClaimMappings        = { project = "project" }
  })
}

resource "consul_acl_binding_rule" "builds" {
  auth_method = consul_acl_auth_method.builds.name
  selector    = "value.project == shop"
  bind_type   = "role"
  bind_name   = consul_acl_role.shop.name
}

data "consul_acl_token_secret_id" "shop" {
  accessor_id = consul_acl_token.shop.id
}

output "token" {
  value     = data.consul_acl_token_secret_id.shop.secret_id
  sensitive = true
}

terraform {
  required_providers {
    consul = { source = "registry.terraform.io/hashicorp/consul" }
  }
}
