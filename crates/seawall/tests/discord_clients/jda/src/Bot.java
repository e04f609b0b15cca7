import net.dv8tion.jda.api.JDA;
import net.dv8tion.jda.api.JDABuilder;
import net.dv8tion.jda.api.components.actionrow.ActionRow;
import net.dv8tion.jda.api.components.buttons.Button;
import net.dv8tion.jda.api.events.interaction.command.SlashCommandInteractionEvent;
import net.dv8tion.jda.api.events.interaction.component.ButtonInteractionEvent;
import net.dv8tion.jda.api.events.message.MessageReceivedEvent;
import net.dv8tion.jda.api.events.session.SessionResumeEvent;
import net.dv8tion.jda.api.hooks.ListenerAdapter;
import net.dv8tion.jda.api.interactions.commands.OptionType;
import net.dv8tion.jda.api.requests.GatewayIntent;
import net.dv8tion.jda.api.requests.RestConfig;
import net.dv8tion.jda.api.utils.SessionControllerAdapter;

/** A bot on JDA's defaults. bots.py drives it. */
public class Bot extends ListenerAdapter {
    private int resumes;

    public static void main(String[] args) throws InterruptedException {
        String address = System.getenv("ADDRESS");
        JDA jda = JDABuilder.createDefault(System.getenv("TOKEN"))
            .setRestConfig(new RestConfig().setBaseUrl("http://" + address + "/api/v10/"))
            .setSessionController(new SessionControllerAdapter() {
                @Override
                public String getGateway() {
                    return "ws://" + address + "/";
                }
            })
            .enableIntents(GatewayIntent.MESSAGE_CONTENT)
            .addEventListeners(new Bot())
            .build()
            .awaitReady();

        jda.retrieveApplicationInfo().complete();
        jda.upsertCommand("roll", "Rolls").addOption(OptionType.INTEGER, "sides", "Sides").complete();
        say(jda, "ready");
    }

    private static void say(JDA jda, String text) {
        jda.getTextChannelById(System.getenv("CHANNEL")).sendMessage(text).queue();
    }

    @Override
    public void onSessionResume(SessionResumeEvent event) {
        say(event.getJDA(), "resumed " + ++resumes);
    }

    @Override
    public void onMessageReceived(MessageReceivedEvent event) {
        if (!event.getAuthor().isBot()) {
            event.getMessage().reply("echo " + event.getMessage().getContentRaw()).queue();
        }
    }

    @Override
    public void onSlashCommandInteraction(SlashCommandInteractionEvent event) {
        String text = event.getUser().getName() + " rolled " + event.getOption("sides").getAsInt();
        event.reply(text).addComponents(ActionRow.of(Button.primary("again", "Again"))).queue();
    }

    @Override
    public void onButtonInteraction(ButtonInteractionEvent event) {
        event.deferReply().flatMap(hook -> hook.sendMessage("pressed")).queue();
    }
}
