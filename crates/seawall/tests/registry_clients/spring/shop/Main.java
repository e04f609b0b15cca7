package example;

import java.util.List;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.cloud.client.ServiceInstance;
import org.springframework.cloud.client.discovery.DiscoveryClient;
import org.springframework.core.env.Environment;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;

/** Reports what Spring Cloud has learned from the registry, through either API. */
@SpringBootApplication
@RestController
public class Main {
    private final DiscoveryClient discovery;
    private final Environment environment;

    Main(DiscoveryClient discovery, Environment environment) {
        this.discovery = discovery;
        this.environment = environment;
    }

    @GetMapping("/instances")
    List<String> instances() {
        return discovery.getInstances("shop").stream().map(ServiceInstance::getHost).sorted().toList();
    }

    @GetMapping("/greeting")
    String greeting() {
        return environment.getProperty("greeting", "unset");
    }

    public static void main(String[] args) {
        SpringApplication.run(Main.class, args);
    }
}
