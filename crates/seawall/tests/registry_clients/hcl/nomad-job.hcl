job "shop" {
  group "shop" {
    network {
      port "http" {}
    }

    service {
      name = "shop"
      port = "http"
    }

    task "shop" {
      driver = "raw_exec"
      config {
        command = "/bin/sleep"
        args    = ["3600"]
      }

      consul {}

      template {
        data        = "{{ key \"shop/greeting\" }} {{ range service \"shop\" }}{{ .Name }}{{ end }}"
        destination = "local/rendered"
        change_mode = "noop"
      }
    }
  }
}
