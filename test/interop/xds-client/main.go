// A gRPC client without a proxy. For each line "TARGET METHOD" of its input it makes a call, and prints the answer or the status.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	xdscreds "google.golang.org/grpc/credentials/xds"
	"google.golang.org/grpc/status"
	_ "google.golang.org/grpc/xds"
)

type text struct{}

func (text) Marshal(v any) ([]byte, error)      { return []byte(*v.(*string)), nil }
func (text) Unmarshal(data []byte, v any) error { *v.(*string) = string(data); return nil }
func (text) Name() string                       { return "proto" }

func main() {
	creds, err := xdscreds.NewClientCredentials(xdscreds.ClientOptions{FallbackCreds: insecure.NewCredentials()})
	if err != nil {
		log.Fatal(err)
	}
	channels := map[string]*grpc.ClientConn{}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		target, method, _ := strings.Cut(lines.Text(), " ")
		if channels[target] == nil {
			if channels[target], err = grpc.NewClient(target, grpc.WithTransportCredentials(creds)); err != nil {
				log.Fatal(err)
			}
		}
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		var request, answer string
		if err := channels[target].Invoke(ctx, method, &request, &answer, grpc.ForceCodec(text{})); err != nil {
			log.Print(err)
			answer = fmt.Sprintf("status %d", status.Code(err))
		}
		cancel()
		fmt.Println(answer)
	}
}
