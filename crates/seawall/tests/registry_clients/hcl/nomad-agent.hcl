disable_update_check = true
log_level            = "info"

client {
  cpu_total_compute = 2000
  options = {
    # These would call a cloud's metadata service, and Vault.
    "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean,vault"
    "driver.allowlist"     = "raw_exec"
  }
}
