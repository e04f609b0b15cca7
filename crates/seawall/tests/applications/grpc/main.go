// A gRPC server that allows four streams per connection ("serve ADDRESS"), and a client that prints one line for each
// failed call ("call ADDRESS").
package main

import (
	"context"
	"fmt"
	"log"
	"net"
	"os"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	pb "google.golang.org/grpc/health/grpc_health_v1"
)

func main() {
	if os.Args[1] == "serve" {
		serve(os.Args[2])
	} else {
		call(os.Args[2])
	}
}

func serve(address string) {
	listener, err := net.Listen("tcp", address)
	if err != nil {
		log.Fatal(err)
	}
	server := grpc.NewServer(grpc.MaxConcurrentStreams(4))
	pb.RegisterHealthServer(server, health.NewServer())
	log.Fatal(server.Serve(listener))
}

func call(address string) {
	connection, err := grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		log.Fatal(err)
	}
	client := pb.NewHealthClient(connection)
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()

	var calls sync.WaitGroup
	for i := 0; i < 400; i++ {
		calls.Add(1)
		go func() {
			defer calls.Done()
			_, err := client.Check(ctx, &pb.HealthCheckRequest{})
			report(err)
		}()
	}
	calls.Wait()

	for i := 0; i < 400; i++ {
		report(readOneAndCancel(ctx, client))
	}
}

func readOneAndCancel(ctx context.Context, client pb.HealthClient) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	stream, err := client.Watch(ctx, &pb.HealthCheckRequest{})
	if err == nil {
		_, err = stream.Recv()
	}
	return err
}

func report(err error) {
	if err != nil {
		fmt.Println(err)
	}
}
