// This program uses a cluster as an application does, through etcd's Go client, and reports what it notices.
//
// It repeats no call, so it counts every error that the library returns. For each line on its standard input, it prints
// one line of JSON about the time since the previous report. At the end of the input it prints a last report.
//
// Exit codes: 0 no call failed, no answer was wrong and no session was lost; 1 otherwise; 2 could not run.
package main

import (
	"bufio"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

var (
	endpoints   = flag.String("endpoints", "localhost:2379", "addresses of nodes, separated by commas")
	caFile      = flag.String("cacert", "", "use TLS, and trust the CAs in this file")
	certFile    = flag.String("cert", "", "with -cacert, present this client certificate")
	keyFile     = flag.String("key", "", "the private key of -cert")
	pause       = flag.Duration("pause", 10*time.Millisecond, "the pause of each worker between two calls")
	isEager     = flag.Bool("eager", false, "try to connect every 20 ms, to reach a node as soon as its port opens")
	useDefaults = flag.Bool("default-settings", false, "use the library's defaults, not the settings of docs/connect.md")
)

// recommended returns the settings of docs/connect.md.
func recommended() clientv3.Config {
	reconnect := backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: time.Second}
	return clientv3.Config{
		DialTimeout:          5 * time.Second,
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: 2 * time.Second,
		DialOptions: []grpc.DialOption{
			grpc.WithConnectParams(grpc.ConnectParams{Backoff: reconnect, MinConnectTimeout: 5 * time.Second}),
		},
	}
}

func loadTLS() (*tls.Config, error) {
	cas, err := os.ReadFile(*caFile)
	if err != nil {
		return nil, err
	}
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	if !config.RootCAs.AppendCertsFromPEM(cas) {
		return nil, fmt.Errorf("%s has no certificate in PEM format", *caFile)
	}
	if *certFile != "" {
		var own tls.Certificate
		own, err = tls.LoadX509KeyPair(*certFile, *keyFile)
		config.Certificates = []tls.Certificate{own}
	}
	return config, err
}

func connect() (client *clientv3.Client, err error) {
	config := recommended()
	if *isEager {
		often := backoff.Config{BaseDelay: 20 * time.Millisecond, Multiplier: 1, MaxDelay: 20 * time.Millisecond}
		config.DialOptions = []grpc.DialOption{grpc.WithConnectParams(grpc.ConnectParams{Backoff: often, MinConnectTimeout: callTimeout})}
	}
	if *useDefaults {
		config = clientv3.Config{}
	}
	config.Endpoints = strings.Split(*endpoints, ",")
	if *caFile != "" {
		if config.TLS, err = loadTLS(); err != nil {
			return nil, err
		}
	}
	return clientv3.New(config)
}

func run() (isClean bool, err error) {
	client, err := connect()
	if err != nil {
		return false, err
	}
	record, err := startLoad(client, *pause)
	if err != nil {
		return false, fmt.Errorf("cannot read from %s: %w", *endpoints, err)
	}
	input, output := bufio.NewScanner(os.Stdin), json.NewEncoder(os.Stdout)
	isClean = true
	for hasMore := true; hasMore; {
		hasMore = input.Scan()
		report := record.nextReport(progressTimeout)
		isClean = isClean && report.isClean()
		if err := output.Encode(report); err != nil {
			return false, err
		}
	}
	return isClean, input.Err()
}

func main() {
	flag.Parse()
	log.SetFlags(log.Ltime | log.Lmicroseconds | log.LUTC)
	isClean, err := run()
	if err != nil {
		log.Print(err)
		os.Exit(2)
	}
	if !isClean {
		os.Exit(1)
	}
}
